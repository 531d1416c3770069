package e2e

import (
	"archive/tar"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// siteKind is a real application with its Compose file, in testdata/updates.
type siteKind struct {
	name, address string
	// url is the value of --url, if the site needs one.
	url string

	application, database func(testing.TB) v1.Image
	// client is the program that runs SQL statements, and sql its command line.
	client, sql string
	// table has the clients' writes in the column title. The values of its column repeated are not unique.
	table, title, repeated string
	port                   int

	setUp func(*nightlySite) error
	write func(s *nightlySite, title string) error
}

var siteKinds = []siteKind{
	{
		name: "forge", address: "http://forge.test", application: debimage.Gitea, port: 3000,
		client: "/usr/bin/sqlite3", sql: `sqlite3 -cmd '.timeout 60000' /data/gitea/data/gitea.db`,
		table: "issue", title: "name", repeated: "poster_id", setUp: setUpGitea, write: writeIssue,
	},
	{
		name: "blog", address: "https://blog.test", url: "proxy=https://blog.test/", port: 80,
		application: debimage.WordPress, database: debimage.OfficialMariaDB,
		client: "/usr/bin/mariadb", sql: "mariadb -h db -u blog -psecret -N blog -e",
		table: "wp_posts", title: "post_title", repeated: "post_author", setUp: setUpWordPress, write: writePost,
	},
	shopKind("shop", "https://shop.test"),
	shopKind("store", "http://store.test:8080"),
}

func shopKind(name, address string) siteKind {
	return siteKind{
		name: name, address: address, application: ordersImage, database: debimage.PostgreSQL, port: 8080,
		client: "/usr/lib/postgresql/*/bin/psql", sql: "/usr/lib/postgresql/*/bin/psql -h db -U postgres -qAtc",
		table: "orders", title: "name", repeated: "shipped",
		setUp: func(*nightlySite) error { return nil },
		write: func(s *nightlySite, title string) error { return s.post("/", "name="+title) },
	}
}

// nightlySite is an application on a host of its own, with its visitors and its operator's webhook.
type nightlySite struct {
	updatedHost
	siteKind
	applicationImage, databaseImage v1.Image

	visitor *http.Client
	header  http.Header
	heard   chan api.Notification

	versions []string // those that production should have had
	day      int
}

const siteWebhook = "127.0.0.1:9099"

func startNightlySite(t *testing.T, kind siteKind) *nightlySite {
	s := &nightlySite{siteKind: kind, header: http.Header{}, heard: make(chan api.Notification, 100), versions: []string{"first"}}
	options := cluster.Options{
		PolicyLines: "port_min 80\n", Helpers: []string{"notifyd"},
		HelperPolicies: map[string]string{"notifyd": "webhook json http://" + siteWebhook + "\n"},
	}
	if kind.name == "forge" {
		options.Helpers, options.HelperPolicies["edged"] = append(options.Helpers, "edged"), "listen http :80\n"
	}

	options.AllowSyncVolumes()
	s.updatedHost = startUpdatedHost(t, options, func(int) error { return s.serveWebhook(t) })
	s.check(errors.Join(cluster.WaitSyncCells(t.Context(), s.Cells), s.AllowExec(t.Context())))

	s.pushImages()
	s.writeFiles()
	if said := s.runSlow("up", "--wait", "-f", s.compose); !strings.Contains(said, "is synchronous") {
		t.Fatalf("the volume is not synchronous:\n%s", said)
	}

	s.visitor = s.newVisitor()
	s.check(s.setUp(s))
	s.check(errors.Join(s.write(s, "first"), s.write(s, "second")))
	s.query("CREATE TABLE versions (name text)")
	return s
}

func (s *nightlySite) serveWebhook(t *testing.T) error {
	listener, err := net.Listen("tcp", siteWebhook)
	if err != nil {
		return err
	}
	t.Cleanup(func() { listener.Close() })

	go http.Serve(listener, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var n api.Notification
		if json.NewDecoder(r.Body).Decode(&n) == nil && n.Code == api.AlarmUpdateHeld && !n.Cleared {
			s.heard <- n
		}
	}))
	return nil
}

// awaitNotification waits until the webhook hears of a failed update, whose text must match a pattern.
func (s *nightlySite) awaitNotification(pattern string) {
	s.t.Helper()
	select {
	case n := <-s.heard:
		if !regexp.MustCompile(pattern).MatchString(n.Text) {
			s.t.Errorf("the webhook has heard %q, want %q", n.Text, pattern)
		}
	case <-time.After(waitTimeout):
		s.t.Fatal("the webhook has heard nothing")
	}
}

func (s *nightlySite) pushImages() {
	clients, _ := filepath.Glob(s.client)
	if len(clients) == 0 {
		s.t.Skipf("needs %s", s.client)
	}

	s.applicationImage = s.withLayer(s.application(s.t), debimage.Layer(s.t, clients[0]))
	s.release("first", &siteFault{migration: "exit 0"}) // the application has yet to create its tables
	if s.database != nil {
		s.databaseImage = s.database(s.t)
		s.releaseDatabase("first")
		s.registry.Push(s.t, "nginx:1", debimage.Nginx(s.t, ""))
		s.registry.Push(s.t, "redis:1", debimage.Redis(s.t))
	}
}

func (s updatedHost) withLayer(image v1.Image, layer []byte) v1.Image {
	image, err := mutate.AppendLayers(image, static.NewLayer(layer, types.OCIUncompressedLayer))
	s.check(err)
	return image
}

// withPrograms adds executable files, by their paths.
func (s updatedHost) withPrograms(image v1.Image, files map[string]string) v1.Image {
	var headers []tar.Header
	for name := range files {
		headers = append(headers, tar.Header{Name: name, Mode: 0o755})
	}
	return s.withLayer(image, imagetest.TarWith(s.t, files, headers...))
}

// release moves the application's tag. The image's `migrate` notes its version in the database, and its `serve` starts the application.
func (s *nightlySite) release(version string, fault *siteFault) {
	if fault == nil {
		fault = &siteFault{}
	}

	file, err := s.applicationImage.ConfigFile()
	s.check(err)
	command := strings.Join(append(file.Config.Entrypoint, file.Config.Cmd...), " ")

	head := fmt.Sprintf("#!/bin/sh -e\nPORT=%d TABLE=%s COLUMN=%s\n", s.port, s.table, s.repeated)
	image := s.withPrograms(s.applicationImage, map[string]string{
		"version":     version,
		"bin/sql":     head + "exec " + s.sql + ` "$1"`,
		"bin/migrate": head + fault.migration + "\nsql \"INSERT INTO versions VALUES ('" + version + "')\"",
		"bin/serve":   head + fault.start + "\nexec " + command + ` "$@"`,
		"bin/answer":  head + `while read -r line && [ ${#line} -gt 1 ]; do :; done; printf 'HTTP/1.0 %s X\r\nContent-Length: 0\r\n\r\n' $1`,
	})

	config := file.Config
	config.Entrypoint, config.Cmd = nil, []string{"sh", "-c", "migrate && exec serve"}
	image, err = mutate.Config(image, config)
	s.check(err)
	s.registry.Push(s.t, "app:1", image)
}

func (s *nightlySite) releaseDatabase(version string) {
	s.registry.Push(s.t, "db:1", s.withPrograms(s.databaseImage, map[string]string{"version": version}))
}

func (s *nightlySite) writeFiles() {
	directory := filepath.Dir(s.compose)
	s.check(os.CopyFS(directory, os.DirFS("testdata/updates/"+s.name)))

	certificate := imagetest.Certificate(s.t, nil)
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	s.check(err)

	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Certificate[0]})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	s.check(os.WriteFile(filepath.Join(directory, "site.pem"), text, 0o644))
	s.check(os.WriteFile(filepath.Join(directory, ".env"), []byte("REGISTRY="+s.registry.Host), 0o644))
}

// query runs a statement in production's database, and returns the words of its result.
func (s *nightlySite) query(statement string) []string {
	s.t.Helper()
	return strings.Fields(s.run(s.cell, 0, "exec", s.name+"-app", "--", "sql", statement))
}

// newVisitor returns a client for which every name leads to the host.
func (s *nightlySite) newVisitor() *http.Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(address)
		return s.Dial(ctx, network, net.JoinHostPort(s.cell.Address.String(), port))
	}

	jar, _ := cookiejar.New(nil)
	transport := &http.Transport{DialContext: dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	return &http.Client{Transport: transport, Jar: jar, Timeout: 2 * waitTimeout}
}

// send posts a form, and returns the body of a 2xx.
func (s *nightlySite) send(path, form string) (string, error) {
	request, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.address+path, strings.NewReader(form))
	if err != nil {
		return "", err
	}
	request.Header = s.header.Clone()
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")

	response, err := s.visitor.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s: %.500s", path, response.Status, body)
	}
	return string(body), err
}

func (s *nightlySite) post(path, form string) error {
	_, err := s.send(path, form)
	return err
}

func setUpGitea(s *nightlySite) error {
	if err := s.post("/user/sign_up", "user_name=anna&email=anna@example.com&password=secret-password&retype=secret-password"); err != nil {
		return err
	}

	s.visitor.Jar = nil
	s.address = strings.Replace(s.address, "//", "//anna:secret-password@", 1)
	return s.post("/api/v1/user/repos", "name=notes")
}

func writeIssue(s *nightlySite, title string) error {
	return s.post("/api/v1/repos/anna/notes/issues", "title="+title)
}

func setUpWordPress(s *nightlySite) error {
	const account = "user_name=anna&admin_email=anna@example.com&admin_password=secret&admin_password2=secret"
	if err := s.post("/wp-admin/install.php?step=2", "weblog_title=Notebook&"+account); err != nil {
		return err
	}

	nonce, err := s.send("/wp-login.php", "log=anna&pwd=secret&redirect_to=/wp-admin/admin-ajax.php?action=rest-nonce")
	s.header.Set("X-WP-Nonce", nonce)
	return err
}

func writePost(s *nightlySite, title string) error {
	return s.post("/?rest_route=/wp/v2/posts", "title="+title)
}

// writeMeanwhile writes until its result is called, which returns the titles that the site has confirmed.
func (s *nightlySite) writeMeanwhile() (stop func() (confirmed []string, failed int)) {
	var confirmed []string
	var result clientResult
	var client sync.WaitGroup
	done := make(chan struct{})

	client.Go(func() {
		number := 0
		result = repeat(done, 2*time.Second, func() error {
			number++
			title := fmt.Sprint("write", number)
			err := s.write(s, title)
			if err == nil {
				confirmed = append(confirmed, title)
			}
			return err
		})
	})

	stop = sync.OnceValues(func() ([]string, int) {
		close(done)
		client.Wait()
		return confirmed, len(result.failures)
	})
	s.t.Cleanup(func() { stop() })
	return stop
}
