# The broker and the Kafka facade in one image: docs/operate/deploy.md. In the repository's root, run:
#   docker build -f deploy/Dockerfile -t queen-mq .

FROM docker.io/library/rust:1.100-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends python3
WORKDIR /source
COPY . .
# The commit that `--version` shows, since .git is not copied.
ARG QUEEN_COMMIT
RUN cargo build --locked --profile dist --bin queen --features tier \
    && strip target/dist/queen \
    && python3 deploy/notices.py queen >THIRD-PARTY.txt

FROM docker.io/library/debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --no-create-home --shell /usr/sbin/nologin queen \
    && install -d -o queen -g queen /app/data
COPY --from=build /source/target/dist/queen /app/bin/queen
COPY --from=build /source/LICENSE /source/THIRD-PARTY.txt /app/
# By this name the program is the facade. The broker looks for its child beside itself.
RUN ln -s queen /app/bin/queen-kafka
USER 10001
WORKDIR /app
ENV PATH=/app/bin:$PATH QUEEN_DATA_DIR=/app/data
VOLUME /app/data
EXPOSE 6632 9092
CMD ["./bin/queen"]
