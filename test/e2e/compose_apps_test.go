package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// No member is healthy before they have elected a leader.
const etcdProject = `x-member: &member
  image: %s
  restart: unless-stopped
  environment:
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    ETCD_DATA_DIR: /etcd-data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_ELECTION_TIMEOUT: 2000
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
services:
  etcd1:
    <<: *member
    command: etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380 --advertise-client-urls http://etcd1:2379
    volumes: ["etcd1:/etcd-data"]
  etcd2:
    <<: *member
    command: etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380 --advertise-client-urls http://etcd2:2379
    volumes: ["etcd2:/etcd-data"]
  etcd3:
    <<: *member
    command: etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380 --advertise-client-urls http://etcd3:2379
    volumes: ["etcd3:/etcd-data"]
volumes:
  etcd1:
  etcd2:
  etcd3:
`

func TestComposeEtcd(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startThreeHosts(t)
	f.n.reportOnFailure("quorum")
	f.n.registry.Push(t, "etcd:3", debimage.Etcd(t))
	f.write("quorum/compose.yaml", fmt.Sprintf(etcdProject, f.n.in("etcd:3")))
	f.shell("colloid up -d -f quorum/compose.yaml")

	for member := 1; member <= 3; member++ {
		f.n.awaitState(fmt.Sprint("stateful.quorum-etcd", member), "ok")
	}

	f.until("colloid exec quorum-etcd1 -- etcdctl put greeting hello", "OK")
	f.until("colloid exec quorum-etcd2 -- etcdctl --endpoints etcd3:2379 get greeting", "hello")
}

const wordpressProject = `services:
  db:
    image: %s
    restart: always
    command: sh -ec "test -e /data/wordpress || echo 'CREATE DATABASE wordpress;' | mariadbd --bootstrap; exec mariadbd --skip-name-resolve"
    volumes: ["db:/data"]
    healthcheck:
      test: [CMD, mariadb, -e, SELECT 1]
  wordpress:
    image: %s
    restart: always
    depends_on:
      db: {condition: service_healthy}
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: secret
    volumes: ["./uploads:/usr/share/wordpress/wp-content/uploads"]
  once:
    image: %[2]s
    command: sh -c "echo never synced >/data/once"
    volumes: ["db:/data"]
    user: app
    depends_on:
      db: {condition: service_healthy}
volumes:
  db:
`

func TestComposeWordPress(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startThreeHosts(t)
	f.n.reportOnFailure("blog")
	f.n.registry.Push(t, "mariadb:10", debimage.MariaDB(t))
	f.n.registry.Push(t, "wordpress:6", debimage.WordPress(t))
	f.write("blog/compose.yaml", fmt.Sprintf(wordpressProject, f.n.in("mariadb:10"), f.n.in("wordpress:6")))
	f.write("blog/uploads/logo.txt", "uploaded on the laptop")
	f.shell("colloid up -d -f blog/compose.yaml", "blog-db is synchronous", "filling volume blog-uploads")
	f.n.awaitPage("/wp-admin/install.php", "", "WordPress")
	form := url.Values{
		"weblog_title": {"Pull any plug"}, "user_name": {"anna"}, "admin_email": {"anna@example.com"},
		"admin_password": {"secret"}, "admin_password2": {"secret"},
	}

	f.n.awaitPage("/wp-admin/install.php?step=2", form.Encode(), "Success!")

	owner, err := cluster.WaitVolume(t.Context(), f.n.Cells, "blog-db-0", "ok")
	f.check(err)
	_, err = cluster.WaitVolume(t.Context(), f.n.Cells, "blog-uploads-0", "ok")
	f.check(err)
	f.n.awaitState("stateful.blog-once", "ended")
	f.check(owner.PowerOff())
	f.n.awaitPage("/?rest_route=/", "", "Pull any plug")
	f.n.awaitPage("/wp-content/uploads/logo.txt", "", "uploaded on the laptop")

	// A service that has finished does not run again, so its output must have survived.
	owner, err = cluster.WaitVolume(t.Context(), f.n.Running(), "blog-db-0", "ok", "degraded")
	f.check(err)
	if archive := f.n.run(owner, 0, "volume", "export", "blog-db-0", "-"); !strings.Contains(archive, "never synced") {
		t.Error("the output of a finished service was lost")
	}
}

// awaitPage waits until port 8080 of some host answers with a text. It sends a POST request if form is not empty.
func (n networked) awaitPage(path, form, text string) {
	n.t.Helper()
	method := http.MethodGet
	if form != "" {
		method = http.MethodPost
	}

	n.eventually(text+" at "+path, func() error {
		var answers []string
		for _, cell := range n.Running() {
			request, err := http.NewRequest(method, "http://"+cell.Address.String()+":8080"+path, strings.NewReader(form))
			n.check(err)
			request.Host = "localhost"
			request.Header.Set("Content-Type", "application/x-www-form-urlencoded")

			response, err := n.HTTP(time.Minute).Do(request)
			if err != nil {
				answers = append(answers, err.Error())
				continue
			}

			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if response.StatusCode == http.StatusOK && strings.Contains(string(body), text) {
				return nil
			}

			answers = append(answers, fmt.Sprintf("%s %.2000s", response.Status, body))
		}

		return fmt.Errorf("got %q", answers)
	})
}
