# An image that replaces etcd's; see docs/deployment.md. From the top of the repository:
#   docker build -t twistedetcd -f deploy/Dockerfile .

# Debian or a derivative, whose python3 is 3.14 or later and has pip and its headers.
ARG BASE=python:3.14-slim-trixie

FROM ${BASE} AS runtime
# The official image has no bytecode, so each start in a new or read-only container would compile the standard library.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        ca-certificates libdb5.3 libstdc++6 \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/* \
    && python3 -m compileall -q -x '/(site-packages|test|idlelib)/' \
        "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"

FROM runtime AS build
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        gcc libc6-dev libdb5.3-dev
# The optional features. Review Berkeley DB's licence before you distribute the image.
ARG EXTRAS=berkeleydb,encryption,s3,tracing
# The pinned versions of the libraries. If it is empty, pip takes the newest.
ARG CONSTRAINTS=/src/constraints.txt
# Further packages to install, such as plugins, separated by spaces. They are installed last, and may change
# those versions.
ARG PLUGINS
# A private package index, and the path of its CA bundle during the build.
ARG PIP_INDEX_URL
ARG PIP_CERT
COPY . /src
# pip stays outside the environment that is copied.
RUN python3 -m venv --without-pip /opt/twistedetcd \
    && install='python3 -m pip --python /opt/twistedetcd/bin/python install --no-cache-dir' \
    && PIP_CONSTRAINT="${CONSTRAINTS}" PIP_BUILD_CONSTRAINT="${CONSTRAINTS}" $install "/src[${EXTRAS}]" \
    && if [ -n "${PLUGINS}" ]; then $install ${PLUGINS}; fi
# The libraries' own tests go, and so do the AWS services other than S3 and those that issue its credentials.
RUN cd /opt/twistedetcd/lib/python3*/site-packages \
    && find twisted BTrees persistent zope -type d \( -name test -o -name tests \) -prune -exec rm -r {} + \
    && if [ -d botocore ]; then find botocore/data -mindepth 1 -maxdepth 1 -type d \
        ! -name s3 ! -name sts ! -name 'sso*' ! -name signin -exec rm -r {} +; fi \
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
# Without --data-dir, a member uses the first of these that holds data, or else the first. The entry point reverses the
# order if there are no arguments. This variable also turns on the conventions of Bitnami's image.
ENV TWISTEDETCD_DEFAULT_DATA_DIRS={name}.etcd:/var/lib/etcd/data
VOLUME /var/lib/etcd
EXPOSE 2379 2380
ENTRYPOINT ["/opt/twistedetcd/bin/entrypoint"]
