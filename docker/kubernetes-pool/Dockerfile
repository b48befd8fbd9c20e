# The image of the pool process, which can also be the base of your agents' image. The nodes' image lacks the extra `kubernetes`.
#
#   make client && docker build --tag taskquorum-pool --file docker/kubernetes-pool/Dockerfile dist/release
ARG BASE=python:3.14-slim-bookworm
FROM ${BASE}
COPY taskquorum_client-*.whl /wheel/
RUN python3 -m venv /opt/taskquorum && /opt/taskquorum/bin/pip install --no-cache-dir "$(echo /wheel/*.whl)[cli,kubernetes]"
ENV PATH=/opt/taskquorum/bin:$PATH PYTHONUNBUFFERED=1
USER 10001:10001
ENTRYPOINT ["taskquorum"]
