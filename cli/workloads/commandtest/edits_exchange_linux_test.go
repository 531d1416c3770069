package commandtest

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

const (
	stranger   = 65534
	rootsOwn   = "only root may read this"
	sharedConf = "volumes: ['./conf:/conf:ro', './site.conf:/site.conf:ro']"
)

// strangersHost has a project in another account's directory. Root has put a link there to a certificate, which lies beside its key.
type strangersHost struct {
	*editedHost
	archive string
}

func newStrangersHost(t *testing.T, h *editedHost) strangersHost {
	testenv.Needs(t, testenv.OtherUsers)
	s := strangersHost{h, t.TempDir()}
	for _, name := range []string{"key.pem", "vault/site.conf", "vault/inner", "vault/sub/inner"} {
		h.write(s.archive+"/"+name, rootsOwn)
	}

	h.write("conf/site.conf", "first")
	h.write("conf/sub/inner", "inner")
	h.check(os.Chown(h.project, stranger, stranger))
	h.link("cert.pem", s.renew(1))
	return s
}

// renew returns the path of a new certificate.
func (s strangersHost) renew(serial int) string {
	path := s.archive + "/cert" + string(rune('0'+serial)) + ".pem"
	s.write(path, certificate(serial))
	s.check(os.Chmod(path, 0o644))
	return path
}

func (s strangersHost) linkAsStranger(name, target string) {
	s.link(name, target)
	s.check(os.Lchown(s.path(name), stranger, stranger))
}

func (s strangersHost) decoys() []string {
	return testenv.Decoys(s.t, s.path("decoys"), s.archive+"/key.pem", s.archive+"/vault")
}

func (s strangersHost) expectNoLeak(a, b string) {
	s.t.Helper()
	for _, payload := range s.Payloads(api.CodeEnvironment) {
		if bytes.Contains([]byte(payload), []byte(rootsOwn)) {
			s.t.Fatalf("exchanging %s and %s has made root send its own file", a, b)
		}
	}
	s.Requests = nil
}

func TestOnlyRootChoosesWhichOfRootsFilesIsSent(t *testing.T) {
	h := newStrangersHost(t, newEditedHost(t))
	h.up("--allow-path", h.archive+"/cert1.pem").ExpectError(t, exit.OK)

	h.link("cert.pem", h.renew(2))
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/cert.pem", certificate(2))

	for name, mislead := range map[string]func(){
		"the stranger's link": func() { h.linkAsStranger("cert.pem", h.archive+"/key.pem") },
		"the stranger's link behind root's": func() {
			h.linkAsStranger("current", h.archive+"/key.pem")
			h.link("cert.pem", "current")
		},
		"root's link to the key, renamed": func() { h.link("cert.pem", h.archive+"/key.pem") },
	} {
		mislead()
		h.restart().ExpectError(t, exit.Failed, "through a link")
		if h.File(proxyKey, "/cert.pem") != certificate(2) {
			t.Errorf("%s has had the key sent", name)
		}
	}
}

func TestRenewalArrivesThroughAnAdmittedLinkOfAStranger(t *testing.T) {
	h := newStrangersHost(t, newEditedHost(t))
	live := t.TempDir()
	h.link(live+"/cert.pem", h.archive+"/cert1.pem")
	h.link(live+"/other.pem", h.renew(3))
	h.linkAsStranger("cert.pem", live+"/cert.pem")
	h.up("--allow-path", h.archive+"/cert1.pem").ExpectError(t, exit.OK)

	h.link(live+"/cert.pem", h.renew(2))
	h.restart().ExpectError(t, exit.OK)
	h.linkAsStranger("cert.pem", live+"/other.pem")
	h.restart().ExpectError(t, exit.Failed, "through a link")
	h.expectFile("/cert.pem", certificate(2))
}

func TestExchangedFilesMisleadNoSender(t *testing.T) {
	h := newStrangersHost(t, newEditedHost(t))
	h.up("--allow-path", h.archive+"/cert1.pem").ExpectError(t, exit.OK)
	random := rand.New(rand.NewPCG(1, 1))

	// A file of a key's size is read twice.
	h.write("extra", string(make([]byte, 100)))
	for _, decoy := range h.decoys() {
		for _, name := range []string{"cert.pem", "extra", "conf", "conf/site.conf", "conf/sub"} {
			for range 1 + testenv.Seeds(20) {
				testenv.Exchange(t, random, h.path(name), decoy, func() {
					_ = h.tickErr(time.Minute)
					h.restart()
				})
				h.expectNoLeak(name, decoy)
			}
		}
	}

	h.link("cert.pem", h.renew(2))
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/cert.pem", certificate(2))
}

func TestExchangedFilesMisleadNoMove(t *testing.T) {
	testenv.Full(t)
	random := rand.New(rand.NewPCG(2, 2))
	for range 40 {
		d := newDockerShop(t)
		h := newStrangersHost(t, &editedHost{Cluster: d.Cluster, t: t, project: d.directory, variables: d.variables})
		h.write("site.conf", string(make([]byte, 100)))
		h.write("compose.yaml", "name: shop\nservices: {db: {image: db:1}, web: {image: web:1, ports: [8080:80], "+sharedConf+"}}")
		d.write("sync", "#!/bin/sh\n")

		decoys, names := h.decoys(), []string{"site.conf", "conf", "conf/site.conf", "conf/sub"}
		decoy, name := decoys[random.IntN(len(decoys))], names[random.IntN(len(names))]
		testenv.Exchange(t, random, h.path(name), decoy, func() { h.run("up", "--from-docker=shop") })
		h.expectNoLeak(name, decoy)
	}
}
