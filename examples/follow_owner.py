"""Calls a service that holds shards, knowing one of its addresses. Usage: follow_owner.py HOST:PORT PATH..."""
import http.client, sys, time

def call(address, path, patience=5.0):
    until = time.monotonic() + patience
    while True:
        connection = http.client.HTTPConnection(address, timeout=10)
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status not in (421, 503) or time.monotonic() > until:
            return response.status, response.read().decode().strip()
        address = response.headers.get("Leasehold-Owner", address).split()[-1]
        time.sleep(0.25 if response.status == 503 else 0.001)

if __name__ == "__main__":
    for path in sys.argv[2:]:
        print(*call(sys.argv[1], path))
