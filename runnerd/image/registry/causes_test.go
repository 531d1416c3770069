package registry

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/operator"
	"colloid.net/runnerd/image/manifest"
)

func TestFailuresHaveTheirCause(t *testing.T) {
	present := "sha256:" + strings.Repeat("2", 64)
	handler := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch repository, _, _ := strings.Cut(strings.TrimPrefix(q.URL.Path, pingPath), "/"); {
		case repository == "":
		case repository == "private":
			w.WriteHeader(http.StatusUnauthorized)
		case repository == "busy":
			w.WriteHeader(http.StatusTooManyRequests)
		case repository == "moved" && q.Method == http.MethodHead:
			w.Header().Set("Docker-Content-Digest", present)
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	})

	plain, secure := httptest.NewServer(handler), httptest.NewUnstartedServer(handler)
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer plain.Close()
	defer secure.Close()

	address := secure.Listener.Addr().String()
	trusted := Host{Name: address, Private: true, CA: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})}
	for _, c := range []struct {
		host       Host
		repository string
		cause      operator.Cause
		text       string
	}{
		{trusted, "private", operator.CauseLogin, "needs credentials"},
		{trusted, "busy", operator.CauseUnknown, "rate limiting"},
		{trusted, "unknown", operator.CauseAbsent, "check the name and the digest"},
		{trusted, "moved", operator.CauseAbsent, "`colloid up -d --pull always` deploys what the tag 1 has now, " + present},
		{Host{Name: address}, "moved", operator.CausePrivate, "private true"},
		{Host{Name: address, Private: true}, "moved", operator.CauseCertificate, "certificate"},
		{Host{Name: plain.Listener.Addr().String(), Private: true}, "moved", operator.CausePlainHTTP, "HTTP"},
	} {
		job := &Job{Kind: JobImage, Reference: c.host.Name + "/" + c.repository + ":1", Digest: manifest.Digest{1}, Hosts: []Host{c.host}}
		job.Timing.Retry = time.Millisecond

		_, err := Run(t.Context(), job, nil)
		if err == nil || causeOf(err) != c.cause || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%s: %v has the cause %q, want %q and the text %q", job.Reference, err, causeOf(err), c.cause, c.text)
		}
	}
}
