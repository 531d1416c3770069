# After github.com/Apollo-XIV/Hierophant, deploymentPackage/up.sh, for one project.
docker compose pull web
docker stop $(docker ps -a -q -f name=shop) >/dev/null
docker rm $(docker ps -a -q -f name=shop) >/dev/null
docker compose up -d
is_updated
