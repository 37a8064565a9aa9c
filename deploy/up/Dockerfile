FROM python:3.11-slim
COPY leasehold-*.whl /tmp/
RUN pip install --no-cache-dir /tmp/leasehold-*.whl fastapi uvicorn
COPY visits.py /app/
USER 1000:1000
ENV LEASEHOLD_NAME=visits
CMD ["shard-manager", "up", "--key", "path:/{key}", "--", "python3", "/app/visits.py"]
