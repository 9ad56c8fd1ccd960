# docker build -t twistedetcd -f docs/examples/Dockerfile .
# A minimal example; deploy/Dockerfile builds an image that replaces etcd's. Prefer that one.
# Run either as docs/deployment.md shows.
# BTrees has no wheel for Python 3.15, and the slim images have no compiler.
FROM python:3.14-slim-trixie
COPY . /usr/src/twistedetcd
RUN pip install --no-cache-dir /usr/src/twistedetcd \
    && useradd --system --create-home --home-dir /var/lib/etcd etcd
USER etcd
WORKDIR /var/lib/etcd
VOLUME /var/lib/etcd
# These turn on the conventions of that image, so that a new store needs a password.
ENV TWISTEDETCD_DEFAULT_DATA_DIRS={name}.etcd:/var/lib/etcd/data ALLOW_NONE_AUTHENTICATION=no
EXPOSE 2379 2380
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["python", "-c", \
    "from http.client import HTTPConnection as C; c = C('127.0.0.1', 2379); c.request('GET', '/livez'); exit(c.getresponse().status != 200)"]
ENTRYPOINT ["twistedetcd"]
CMD ["--data-dir=/var/lib/etcd/data", "--listen-client-urls=http://0.0.0.0:2379", \
    "--advertise-client-urls=http://127.0.0.1:2379", "--quota-auto-compact=5m"]
