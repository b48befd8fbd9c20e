# The image runs a node, an agent or the command line: `docker run task-coordinator --help`. See docs/operations/containers.md.
#
# docker/build.sh prepares the build context, so that the build needs no package index. `wheelhouse/` holds the dependencies
# locked in `tools/requirements/`, and `dist/` holds our wheel, which is installed last because it changes most often.
ARG BASE=python:3.14-slim-bookworm

FROM ${BASE} AS environment
# Debug symbols make up a tenth of the environment, so they are stripped. The base image from docker/base.sh already has `strip`.
RUN command -v strip || { apt-get update && apt-get install --yes --no-install-recommends binutils; }
COPY requirements /build/requirements
COPY wheelhouse /build/wheelhouse
# numpy.libs is not stripped, because its libraries were patched after linking and stripping would break them.
RUN python3 -m venv /opt/taskquorum \
    && /opt/taskquorum/bin/pip install --no-compile --no-index --find-links /build/wheelhouse -r /build/requirements/image.txt \
    && find /opt/taskquorum/lib -name '*.so' -not -path '*/numpy*' -exec strip --strip-unneeded {} + \
    && find /opt/taskquorum/lib -type d -name tests -prune -exec rm -rf {} +
COPY dist /build/dist
# If the wheel's placement kernels do not match this environment, compile them now rather than when each container first starts.
RUN /opt/taskquorum/bin/pip install --no-index --no-deps /build/dist/*.whl \
    && /opt/taskquorum/bin/python -c "import taskquorum_server._native" \
    && /opt/taskquorum/bin/python -m taskquorum_server.scheduling.warmup \
    && /opt/taskquorum/bin/pip uninstall --yes --quiet pip
COPY prune.py slim.py /build/
RUN /opt/taskquorum/bin/python /build/prune.py && /opt/taskquorum/bin/python /build/slim.py /slim && mkdir /build/data

FROM scratch
LABEL org.opencontainers.image.title="taskquorum" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=environment /slim /
COPY --from=environment /opt/taskquorum /opt/taskquorum
# A new volume inherits the owner of /data. The user is given as a number, so that Kubernetes can verify that it is not root.
COPY --from=environment --chown=10001:10001 /build/data /data
USER 10001:10001
WORKDIR /data
ENV PATH=/opt/taskquorum/bin:/usr/bin HOME=/data LANG=C.UTF-8 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    TASKQUORUM_DATA_DIR=/data TASKQUORUM_HTTP=[::]:8080
VOLUME /data
EXPOSE 8080 5000
# The health check tests the process, not the quorum, because restarting nodes that lack a quorum would make an outage worse. It
# uses only the shell, because starting Python every few seconds would cost more CPU than an idle node.
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/${TASKQUORUM_HTTP##*:} && printf 'GET /healthz HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: close\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && test \"$status\" = 200"]
ENTRYPOINT ["taskquorum"]
CMD ["serve"]
