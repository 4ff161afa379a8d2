"""What both layouts know about Buildbot's pollers: progress, requests to poll, and hung polls."""
