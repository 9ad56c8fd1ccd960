# An image that replaces etcd's; see docs/deployment.md. From the top of the repository:
#   docker build -t twistedetcd -f deploy/Dockerfile .

# Debian 12 or a derivative whose python3 package is 3.11 or later.
ARG BASE=debian:bookworm-slim

FROM ${BASE} AS runtime
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates libdb5.3 libstdc++6 python3 \
    && rm -rf /var/lib/apt/lists/*

FROM runtime AS build
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        gcc libc6-dev libdb5.3-dev python3-dev python3-venv
ARG EXTRAS=berkeleydb,s3,tracing
# For a private package index.
ARG PIP_INDEX_URL
ARG PIP_CERT
COPY . /src
RUN /usr/bin/python3 -m venv /opt/twistedetcd \
    && /opt/twistedetcd/bin/pip install --no-cache-dir "/src[${EXTRAS}]" \
    && chmod -R a+rX /opt/twistedetcd \
    && install -m 755 /src/deploy/entrypoint.sh /opt/twistedetcd/bin/entrypoint

FROM runtime
COPY --from=build /opt/twistedetcd /opt/twistedetcd
# etcd's image has its programs in /usr/local/bin, and manifests name that path.
# Listing the plugins writes Twisted's plugin caches, which a read-only container cannot do.
# Any user may create a data directory in the volume; the member makes it private.
RUN ln -s /opt/twistedetcd/bin/twistedetcd* /usr/local/bin/ \
    && twistedetcd alias /usr/local/bin \
    && twistedetcd --list-plugins \
    && install -d -m 1777 /var/lib/etcd
# There is no USER, because kubeadm's keys and data belong to root. There is no HEALTHCHECK, because the ports and
# certificates are unknown here.
WORKDIR /var/lib/etcd
VOLUME /var/lib/etcd
EXPOSE 2379 2380
ENTRYPOINT ["/opt/twistedetcd/bin/entrypoint"]
