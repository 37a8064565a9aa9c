# Closes the private ports of units in Istio's ambient mode, where a network policy sees only port 15008.
# Give the pods of your units and workers a service account of their own, here `visits` in the namespace `shop`.
# No test applies this file. See docs/deploy/kubernetes.md.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: visits, namespace: shop}
spec:
  selector: {matchLabels: {app: visits}}
  rules:
    - to: [{operation: {ports: ["8080"]}}]
    - from: [{source: {principals: [cluster.local/ns/shop/sa/visits]}}]
