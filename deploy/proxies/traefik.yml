# /etc/traefik/traefik.yml: one address for gRPC, JSON and the console. See docs/operate/deploy.md.
global:
  checkNewVersion: false
  sendAnonymousUsage: false

entryPoints:
  clients:
    address: ":443"
    transport:
      # Traefik counts a whole gRPC stream as one request, and would end it after 60 s.
      respondingTimeouts: { readTimeout: 0 }

providers:
  file:
    filename: /etc/traefik/traefik-routes.yml
