# Stands in for the example's base image. The node has no network, so pip installs from a folder.
FROM scratch
ADD debian.tar /
COPY wheels /wheels
ENV PATH=/usr/local/bin:/usr/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels PIP_BREAK_SYSTEM_PACKAGES=1
