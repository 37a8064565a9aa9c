# The image of a Python service. Put the leasehold wheel beside this file. See docs/deploy/kubernetes.md.
FROM python:3.11-slim

# The wheel brings shard-executor, which holds the service's lease.
COPY requirements.txt leasehold-*.whl /tmp/packages/
RUN pip install --no-cache-dir --requirement /tmp/packages/requirements.txt /tmp/packages/leasehold-*.whl

COPY visits.py /app/
ENV PYTHONUNBUFFERED=1
# Kubernetes needs a number to check runAsNonRoot.
USER 1000:1000
EXPOSE 8080
# Do not run this as process 1, which loses a SIGTERM that comes during start-up. visits.yaml sets
# shareProcessNamespace for that; with `docker run`, pass --init.
CMD ["python3", "/app/visits.py"]
