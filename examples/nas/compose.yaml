# A media server whose settings are replicated, and whose library stays on a NAS. It fails over to any host that has
# mounted the NAS at /mnt/nas. See docs/guides/mounts.md.
#
#   colloid up --import-from HOST --wait    # or --start-empty
name: media

x-colloid: {replicate: [/opt/appdata], share: [/mnt/nas]}

services:
  jellyfin:
    image: lscr.io/linuxserver/jellyfin:latest
    environment: {PUID: 1000, PGID: 1000}
    ports: ["8096:8096"]
    volumes:
      - /opt/appdata/jellyfin:/config
      - /mnt/nas/media:/data:ro
    restart: unless-stopped
