# Three nodes on one host. They wait until you run holdfast init once; docs/start/containers.md has the steps.
name: holdfast

x-node: &node
  image: holdfast:0.14.0
  # Each node finds its own name in the list by its host name.
  command:
    - serve
    - --seed=/run/secrets/seed
    - --join=holdfast-1:7480,holdfast-2:7480,holdfast-3:7480
  secrets: [seed]
  restart: unless-stopped
  # The default quota follows from this limit: 240 MiB.
  mem_limit: 2g
  read_only: true
  # Commands such as backup prepare their output here.
  tmpfs: ["/tmp:mode=1777"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  holdfast-1:
    <<: *node
    hostname: holdfast-1
    ports: ["127.0.0.1:7480:7480"]
    volumes: ["data-1:/data"]
  holdfast-2:
    <<: *node
    hostname: holdfast-2
    ports: ["127.0.0.1:7490:7480"]
    volumes: ["data-2:/data"]
  holdfast-3:
    <<: *node
    hostname: holdfast-3
    ports: ["127.0.0.1:7500:7480"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

secrets:
  seed:
    # Compose mounts the file with its owner and mode on the host, and the nodes run as user 7480.
    # So the file needs the mode 0644; its directory (0700) keeps other users of the host out.
    file: trust/seed
