# An image for Colonies' own Helm chart and Compose file, which need a shell and /bin/colonies.
# Copy a statically linked quorate binary into this directory, then run: docker build -t colonies-quorate .
FROM alpine:3
COPY quorate /bin/quorate
# The chart's preStop hook removes the data directory. This rm, which comes first in PATH, declines to.
COPY --chmod=755 rm /usr/local/bin/rm
RUN ln -s quorate /bin/colonies
ENV COLONIES_PRESTOP_KEEPS_DATA=true
VOLUME /var/lib/colonies
CMD ["colonies", "server", "start"]
