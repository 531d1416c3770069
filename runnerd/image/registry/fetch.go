package registry

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/logs"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"colloid.net/runnerd/image/manifest"
)

// peer is the fetcher's interface to runnerd.
type peer interface {
	// Blob returns a blob's file and the number of bytes already downloaded.
	Blob(digest manifest.Digest, size int64) (file *os.File, offset int64, err error)
	// Layers asks which layers are needed.
	Layers([]Layer) (missing []bool, err error)
	// Peer requests a blob from another cell, starting at offset. It returns a nil file if no cell provides it.
	Peer(digest manifest.Digest, size, offset int64) (file *os.File, from Grant, err error)
	// Lied reports that the last peer sent wrong data or was too slow.
	Lied(why string)
	Progress(Message)
}

// Outcome is the result of a Job.
type Outcome struct {
	Digest        manifest.Digest
	Architectures []string
	Volumes       []string
	Sources       []string // summary of bytes per source, for the log
}

// fetcher executes one Job.
type fetcher struct {
	job          *Job
	peer         peer
	egressFilter *egressFilter
	client       *http.Client
	base         string // repository URL: https://HOST/v2/REPOSITORY
	who          string // registry name, for messages
	done         int64  // bytes of layers that are complete
	total        int64
	layer        int
	layers       int
	last         time.Time   // time of the last progress report
	limit        *time.Timer // ends the job; each further MiB resets it
	mebibytes    int64       // the most that the download has reached

	reference name.Tag
	connected bool // authentication has been negotiated
	peers     peers
}

// Run performs a job. Errors are one line that names the registry and the remedy.
func Run(ctx context.Context, job *Job, runnerd peer) (Outcome, error) {
	job.Timing.complete()
	logs.Warn, logs.Progress = log.New(io.Discard, "", 0), log.New(io.Discard, "", 0)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	f := &fetcher{job: job, peer: runnerd}
	f.limit = time.AfterFunc(job.Timing.Whole, func() {
		cancel(fmt.Errorf("one MiB of the download took more than %v", job.Timing.Whole))
	})
	defer f.limit.Stop()

	outcome, err := f.run(ctx)
	if err != nil && f.egressFilter != nil {
		err = f.egressFilter.explain(err)
	}

	// A registry that lacks a pushed image is not the cause, and its refusal is not final.
	if err != nil && f.peers.failure != nil {
		interrupted := fmt.Errorf("the transfer from another host will resume: %w", f.peers.failure)
		if f.who != "localhost" {
			interrupted = fmt.Errorf("%w; the registry has not supplied it either: %v", interrupted, err)
		}
		err = interrupted
	} else if f.peers.unknown && errors.As(err, new(refusal)) {
		err = fmt.Errorf("%v; it will be tried again, because a host that may have it has not answered", err)
	}
	if err != nil && context.Cause(ctx) != nil && !errors.As(err, new(refusal)) {
		err = context.Cause(ctx)
	}

	return outcome, err
}

func (f *fetcher) run(ctx context.Context) (Outcome, error) {
	if f.job.Kind == JobResolve && strings.Contains(f.job.Reference, "://") {
		digest, err := f.resolveModule(ctx)
		return Outcome{Digest: digest}, err
	}
	if f.job.Kind == JobModule && !strings.HasPrefix(f.job.Reference, "oci://") {
		return Outcome{Digest: f.job.Digest}, f.downloadModule(ctx)
	}
	if err := f.open(); err != nil {
		return Outcome{}, err
	}

	if f.job.Kind == JobModule {
		return f.fetchArtifact(ctx)
	}

	if f.job.DigestOnly {
		digest, err := f.digestOfTag(ctx)
		return Outcome{Digest: digest}, err
	}

	first, outcome, err := f.resolve(ctx)
	if err != nil {
		return outcome, f.explainLostDigest(ctx, err)
	}
	if f.job.Kind == JobResolve {
		return outcome, nil
	}

	err = f.fetchImage(ctx, first, outcome.Digest)
	outcome.Sources = f.peers.sources()
	return outcome, err
}

// open prepares access to the repository. Nothing is sent yet.
func (f *fetcher) open() (err error) {
	text := strings.TrimPrefix(f.job.Reference, "oci://")
	f.reference, err = parseTag(text)
	if err != nil {
		return refuse("invalid image reference %.200q: %v", text, err)
	}
	f.who = hostName(f.reference.RegistryStr())
	f.egressFilter, err = newEgressFilter(f.job, f.who)
	return err
}

// connect negotiates authentication on first use. A job served entirely by peers never calls it.
func (f *fetcher) connect(ctx context.Context) error {
	if f.connected {
		return nil
	}
	if f.who == "localhost" {
		return refuse("image %s is not loaded on any reachable host: run colloid images load FILE on one", f.job.Reference)
	}

	scheme := "https"
	if f.egressFilter.hosts[f.who].HTTP { // the egress filter switches to plain HTTP
		scheme = "http"
	}

	registry, err := name.NewRegistry(f.reference.RegistryStr(), name.WeakValidation)
	if err != nil {
		return refuse("invalid registry %.200q: %v", f.reference.RegistryStr(), err)
	}

	authenticator := authn.Anonymous
	if c := f.job.Credentials; c != nil {
		authenticator = &authn.Basic{Username: c.Username, Password: c.Password.Reveal()}
	}

	scope := f.reference.Scope(transport.PullScope)
	var wrapped http.RoundTripper
	err = f.retry(ctx, func() error {
		wrapped, err = transport.NewWithContext(ctx, registry, authenticator, f.egressFilter, []string{scope})
		return f.explainAccess(err)
	})
	if err != nil {
		return err
	}

	f.client = &http.Client{Transport: wrapped, CheckRedirect: f.egressFilter.redirect}
	f.base = scheme + "://" + registry.RegistryStr() + "/v2/" + f.reference.RepositoryStr()
	f.connected = true
	return nil
}

// explainAccess converts a library error into a message for the operator.
func (f *fetcher) explainAccess(err error) error {
	var answer *transport.Error
	switch {
	case err == nil:
		return nil
	case errors.As(f.egressFilter.explain(err), new(refusal)):
		return f.egressFilter.explain(err)
	case errors.As(err, &answer) && answer.StatusCode < 500 && answer.StatusCode != http.StatusTooManyRequests:
		return refusal{statusError(f.who, answer.StatusCode, f.job)}
	case errors.As(err, &answer):
		return statusError(f.who, answer.StatusCode, f.job)
	}

	err = unwrapURL(err)
	switch {
	case isTimeout(err):
		return fmt.Errorf("%s does not answer: %w", f.who, err)
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%s closed the connection without a response: %w", f.who, err)
	}

	return fmt.Errorf("%s cannot be reached: %w", f.who, err)
}

func isTimeout(err error) bool {
	var timeout interface{ Timeout() bool }
	return errors.As(err, &timeout) && timeout.Timeout()
}

func statusError(who string, status int, job *Job) error {
	return answerError{describeStatus(who, status, job), status}
}

func describeStatus(who string, status int, job *Job) error {
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden:
		if job.Credentials == nil {
			return fmt.Errorf("%s refuses %s (%d): it does not exist, or needs credentials that this host does not have",
				who, job.Reference, status)
		}
		return fmt.Errorf("%s refuses %s with the credentials of user %q (%d): check them, and that this user may pull",
			who, job.Reference, job.Credentials.Username, status)
	case http.StatusNotFound:
		if strings.Contains(job.Reference, "://") && !strings.HasPrefix(job.Reference, "oci://") {
			return fmt.Errorf("%s has no %s: check the address", who, job.Reference)
		}
		if job.Digest != (manifest.Digest{}) { // the request was by digest
			return fmt.Errorf("%s has no sha256:%s... of %s: check the name and the digest", who, job.Digest.Hex()[:12], job.Reference)
		}
		return fmt.Errorf("%s has no %s\n  Check the name and the tag.", who, job.Reference)
	case http.StatusTooManyRequests:
		return fmt.Errorf("%s is rate limiting this host: credentials may raise the limit", who)
	}

	return fmt.Errorf("%s returned HTTP status %d", who, status)
}

// resolve fetches the first document: by digest if there is one, else by tag.
func (f *fetcher) resolve(ctx context.Context) ([]byte, Outcome, error) {
	outcome := Outcome{Digest: f.job.Digest}
	if f.job.Kind == JobModule {
		outcome.Digest = manifest.Digest{} // the job's digest is the module's, not the manifest's
	}

	target := f.reference.TagStr()
	if outcome.Digest != (manifest.Digest{}) {
		target = outcome.Digest.String()
	}

	text, err := f.document(ctx, "/manifests/"+target, outcome.Digest)
	if err != nil {
		return nil, outcome, err
	}

	outcome.Digest = sha256.Sum256(text)
	if f.job.Kind != JobResolve {
		return text, outcome, nil
	}

	document, err := manifest.Parse(text)
	if err != nil {
		return nil, outcome, refuse("%s of %s: %v", f.job.Reference, f.who, err)
	}

	outcome.Architectures = document.Architectures()
	if len(document.Manifests) == 0 {
		config, err := f.config(ctx, document)
		if err != nil {
			return nil, outcome, err
		}

		parsed, _, _, err := manifest.ParseConfig(config, len(document.Layers))
		if err != nil {
			return nil, outcome, refuse("%s of %s: %v", f.job.Reference, f.who, err)
		}

		outcome.Architectures = []string{parsed.Architecture}
		outcome.Volumes = parsed.Volumes
	} else {
		outcome.Volumes, err = f.volumesOf(ctx, document)
		if err != nil {
			return nil, outcome, err
		}
	}

	return text, outcome, nil
}

// digestOfTag resolves the tag with a HEAD request, which Docker Hub does not count as a pull.
func (f *fetcher) digestOfTag(ctx context.Context) (digest manifest.Digest, err error) {
	if err := f.connect(ctx); err != nil {
		return digest, err
	}

	path := "/manifests/" + f.reference.TagStr()
	body, response, err := f.request(ctx, http.MethodHead, f.base+path, "")
	if isTimeout(err) {
		return digest, err
	}
	if err == nil {
		body.Close()
		err = digest.UnmarshalText([]byte(response.Header.Get("Docker-Content-Digest")))
	}
	if err == nil && digest != (manifest.Digest{}) {
		return digest, nil
	}

	// Some registries and caches do not support HEAD, or leave out the header.
	text, err := f.document(ctx, path, manifest.Digest{})
	return sha256.Sum256(text), err
}

func (f *fetcher) config(ctx context.Context, d *manifest.Document) ([]byte, error) {
	return f.document(ctx, "/blobs/"+d.Config.Digest.String(), d.Config.Digest)
}

// document fetches a small document and compares its digest, unless that is zero.
func (f *fetcher) document(ctx context.Context, path string, digest manifest.Digest) (text []byte, err error) {
	if text, found := f.documentOfPeers(ctx, digest); found {
		return text, nil
	}
	if err := f.connect(ctx); err != nil {
		return nil, err
	}

	err = f.retry(ctx, func() error {
		body, _, err := f.get(ctx, f.base+path, "")
		if err != nil {
			return err
		}
		defer body.Close()

		text, err = io.ReadAll(io.LimitReader(body, manifest.DocumentMax+1))
		if err != nil {
			return fmt.Errorf("%s disconnected: %w", f.who, err)
		}

		return nil
	})
	if err != nil {
		return nil, err
	}

	if len(text) > manifest.DocumentMax {
		return nil, refuse("%s sent a document of more than %d bytes", f.who, manifest.DocumentMax)
	}
	if got := manifest.Digest(sha256.Sum256(text)); digest != (manifest.Digest{}) && got != digest {
		return nil, refuse("%s sent content with the digest %s instead of %s; it was discarded", f.who, got, digest)
	}

	f.peers.count(f.who, int64(len(text)))
	return text, nil
}

// get makes a request, for the byte range if it is not empty. Reading the body fails if it stalls.
func (f *fetcher) get(ctx context.Context, address, bytes string) (io.ReadCloser, *http.Response, error) {
	return f.request(ctx, http.MethodGet, address, bytes)
}

func (f *fetcher) request(ctx context.Context, method, address, bytes string) (io.ReadCloser, *http.Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	request, err := http.NewRequestWithContext(ctx, method, address, nil)
	if err != nil {
		cancel(nil)
		return nil, nil, refuse("invalid address %.200q: %v", address, err)
	}

	request.Header.Set("Accept", strings.Join(append(slices.Clone(manifest.Accepted), "*/*"), ", "))
	if bytes != "" {
		request.Header.Set("Range", bytes)
	}

	response, err := f.client.Do(request)
	if err != nil {
		cancel(nil)
		return nil, nil, f.explainAccess(unwrapURL(err))
	}

	gotRange := response.StatusCode == http.StatusPartialContent && bytes != ""
	if response.StatusCode == http.StatusOK || gotRange {
		body := &watchedBody{inner: response.Body, cancel: cancel, stall: f.job.Timing.Stall, ctx: ctx,
			who: f.who}
		body.timer = time.AfterFunc(body.stall, body.expire)
		return body, response, nil
	}

	response.Body.Close()
	cancel(nil)
	err = statusError(f.who, response.StatusCode, f.job)
	if response.StatusCode < 500 && response.StatusCode != http.StatusTooManyRequests &&
		response.StatusCode != http.StatusRequestedRangeNotSatisfiable {
		err = refusal{err}
	}

	return nil, response, err
}

// unwrapURL removes the URL from an HTTP client error, because it may contain a signature.
func unwrapURL(err error) error {
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		return wrapped.Err
	}
	return err
}

// triesMax is the maximum number of consecutive attempts without progress.
const triesMax = 5

// tries returns the attempt limit, which is lower for interactive jobs.
func (f *fetcher) tries() int {
	if f.job.Kind == JobResolve {
		return 2
	}
	return triesMax
}

// retry calls try again after transient errors.
func (f *fetcher) retry(ctx context.Context, try func() error) error {
	pause := f.job.Timing.Retry
	for n := 1; ; n++ {
		err := try()
		if err == nil || errors.As(err, new(refusal)) {
			return err
		}
		if n >= f.tries() || ctx.Err() != nil {
			return err
		}
		if f.job.Kind == JobResolve && isTimeout(err) { // do not keep the operator waiting
			return err
		}

		select {
		case <-ctx.Done():
			return err
		case <-time.After(jittered(pause)):
		}

		pause *= 2
	}
}

// volumesOf returns the VOLUME paths of a multi-platform image. They decide which data is replicated, so a download must not fail
// unnoticed. An image that this host could not run has none.
func (f *fetcher) volumesOf(ctx context.Context, index *manifest.Document) ([]string, error) {
	chosen, err := index.Select(f.job.Architecture)
	if err != nil {
		return nil, nil
	}

	text, err := f.document(ctx, "/manifests/"+chosen.Digest.String(), chosen.Digest)
	if err != nil {
		return nil, err
	}
	document, err := manifest.Parse(text)
	if err != nil {
		return nil, nil
	}

	text, err = f.config(ctx, document)
	if err != nil {
		return nil, err
	}
	config, _, _, err := manifest.ParseConfig(text, len(document.Layers))
	if err != nil {
		return nil, nil
	}

	return config.Volumes, nil
}
