package e2e

import (
	"runtime"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

// Root's builder gets its files through private mounts, and must find there all that it finds under Docker.
func TestRootBuildsInAnotherAccountsDirectory(t *testing.T) {
	testenv.Full(t)
	needDockerHostWith(t, containerdStore)
	t.Parallel()
	h := startDockerHostWith(t, containerdStore)
	h.loadImage("localhost/box:1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{}))
	h.asRoot("colloid init localhost --yes")

	h.writeFile("shop/compose.yaml", "include: [parts/plain.yaml]\nsecrets: {token: {file: token}}\n"+
		"services: {secret: {extends: {file: parts/plain.yaml, service: plain}, build: {dockerfile: ci/Secret, secrets: [token]}}}")
	h.writeFile("shop/parts/plain.yaml", "services: {plain: {build: ../app, command: sleep 9999, stop_signal: SIGKILL}}")
	h.writeFile("shop/app/ci/Plain", "FROM localhost/box:1\nCOPY . /app\nCOPY current/page /page\n")
	h.writeFile("shop/app/ci/Secret", "FROM localhost/box:1\nCOPY . /app\nRUN --mount=type=secret,id=token cp /run/secrets/token /page\n")
	h.asAdmin(`cd shop; echo hunter2 >token; cd app; mkdir v1; echo first >v1/page; touch notes; ln -s v1 current; ln -s ci/Plain Dockerfile
		echo notes >ci/ignored; ln -s ci/ignored .dockerignore; echo v1 >ci/Secret.dockerignore`)

	const shop = "cd ~admin/shop; "
	run := func(service, script, want string) {
		t.Helper()
		h.asRoot(shop+"colloid exec -T "+service+" sh -c '"+script+"' | xargs", want)
	}

	h.asRoot(shop + "colloid up --build --wait")
	run("plain", "cat /page; readlink /app/current; ls /app", "first v1 Dockerfile ci current v1")
	run("secret", "cat /page; ls /app", "hunter2 Dockerfile ci current notes")

	h.asRoot(shop + "echo second >app/v1/page; DOCKER_BUILDKIT=0 colloid up --build --wait plain; ! ls -d /tmp/colloid-[0-9]*")
	run("plain", "cat /page; readlink /app/current; ls /app", "second v1 Dockerfile ci current v1")
}
