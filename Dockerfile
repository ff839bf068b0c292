# The broker and the Kafka facade in one image: docs/operate/deploy.md.

FROM rust:1.95-trixie AS build
WORKDIR /source
COPY . .
# The commit that `--version` shows, since .git is not copied.
ARG QUEEN_COMMIT
RUN cargo build --locked --profile dist --bin queen && strip target/dist/queen

FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 queen \
    && install -d -o queen /app/data
COPY --from=build /source/target/dist/queen /app/bin/queen
# By this name the program is the facade. The broker looks for its child beside itself.
RUN ln -s queen /app/bin/queen-kafka
USER 10001
WORKDIR /app
ENV QUEEN_DATA_DIR=/app/data
VOLUME /app/data
EXPOSE 6632 9092
CMD ["./bin/queen"]
