# What the tests add to deploy/compose.yml: the limits of containers.conf, and a yes to each question.
services:
  node:
    ulimits: {nofile: 4096, nproc: 4096}
    environment: {AUTHD_YES: "true"}
