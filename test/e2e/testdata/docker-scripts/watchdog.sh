# After git.syui.ai/ai/bot.
docker kill shop-web-1
docker ps | grep -q shop-web || docker compose up -d --no-recreate
retry page
