package witness

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/internal/workload/syntax"
	"colloid.net/volumed/blockd/replica"
)

// bucket is a store in memory. Like some real ones, it ignores If-Match for a missing object.
type bucket struct {
	sync.Mutex
	objects  map[string]string
	requests int

	isDown, ignoresConditions bool
	isRacy                    bool // it tests a condition some time before it writes
	matches                   func(tag, content string) bool
	written                   map[string]time.Time // if set, an object takes one write a second
	beforeSwap                func()               // runs once, before a conditional write
}

func newBucket() *bucket {
	return &bucket{objects: map[string]string{}, matches: func(tag, content string) bool { return tag == strconv.Quote(content) }}
}

func (b *bucket) isThrottling(path string) bool {
	if b.written == nil {
		return false
	}
	if time.Since(b.written[path]) < time.Second {
		return true
	}
	b.written[path] = time.Now()
	return false
}

func bucketConfig(name string) Config {
	return Config{URL: "s3:https://s3.test/" + name, AccessKey: "id", SecretKey: "secret-of-" + name}
}

func (b *bucket) connect(config Config) *Client {
	return &Client{config: config, transport: b, timeout: time.Hour}
}

func (b *bucket) RoundTrip(r *http.Request) (*http.Response, error) {
	tag := r.Header.Get("If-Match")
	if interfere := b.beforeSwap; interfere != nil && tag != "" {
		b.beforeSwap = nil
		interfere()
	}

	b.Lock()
	defer b.Unlock()

	b.requests++
	w := httptest.NewRecorder()
	content, exists := b.objects[r.URL.Path]
	switch {
	case b.isDown:
		return nil, os.ErrDeadlineExceeded
	case r.Method == http.MethodDelete:
		delete(b.objects, r.URL.Path)
	case r.Method == http.MethodGet && !exists:
		w.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodGet:
		w.Header().Set("ETag", strconv.Quote(content))
		w.WriteString(content)
	case b.isThrottling(r.URL.Path):
		w.WriteHeader(http.StatusTooManyRequests)
	case exists && tag != "" && !b.matches(tag, content) && !b.ignoresConditions:
		w.WriteHeader(http.StatusPreconditionFailed)
	default:
		if b.isRacy {
			b.Unlock()
			time.Sleep(time.Millisecond)
			b.Lock()
		}
		body, _ := io.ReadAll(r.Body)
		b.objects[r.URL.Path] = string(body)
	}

	return w.Result(), nil
}

func expect(t *testing.T, got, want error) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// The numbers of a ticket and of two replicas.
const ticket, first, second = 7, 1, 2

// checkTicketLife takes one ticket through all its states.
func checkTicketLife(t *testing.T, c *Client) {
	ctx := t.Context()
	expect(t, c.Claim(ctx, ticket, first), replica.ErrMissing)
	expect(t, c.Issue(ctx, ticket), nil)
	expect(t, c.Check(ctx, ticket), nil)

	expect(t, c.Claim(ctx, ticket, first), nil)
	expect(t, c.Claim(ctx, ticket, second), replica.ErrRefused)
	expect(t, c.Claim(ctx, ticket, first), nil)
	expect(t, c.Check(ctx, ticket), replica.ErrRefused)

	expect(t, c.Retire(ctx, ticket), nil)
	expect(t, c.Claim(ctx, ticket, first), replica.ErrRefused)
	expect(t, c.remove(ctx, ticket), nil)
	expect(t, c.remove(ctx, ticket), nil)
	expect(t, c.Check(ctx, ticket), replica.ErrMissing)
}

func TestATicketHasOneWinner(t *testing.T) {
	checkTicketLife(t, newBucket().connect(bucketConfig("a")))
}

func TestATicketChangesBetweenTheReadAndTheSwap(t *testing.T) {
	ctx, b := t.Context(), newBucket()
	c := b.connect(bucketConfig("a"))
	for name, test := range map[string]struct {
		interfere func() error
		want      error
	}{
		"the peer's claim": {func() error { return c.Claim(ctx, ticket, second) }, replica.ErrRefused},
		"a delayed claim":  {func() error { return c.Claim(ctx, ticket, first) }, nil},
		"the retirement":   {func() error { return c.Retire(ctx, ticket) }, replica.ErrRefused},
	} {
		t.Run(name, func(t *testing.T) {
			expect(t, c.Issue(ctx, ticket), nil)
			b.beforeSwap = func() { expect(t, test.interfere(), nil) }
			expect(t, c.Claim(ctx, ticket, first), test.want)
		})
	}

	expect(t, c.Issue(ctx, ticket), nil)
	b.beforeSwap = func() { b.isDown = true }
	if err := c.Claim(ctx, ticket, first); err == nil || errors.Is(err, replica.ErrRefused) {
		t.Errorf("a swap without an answer has returned %v", err)
	}
}

func TestAStoreWithoutConditionsIssuesNoTicket(t *testing.T) {
	b := newBucket()
	b.ignoresConditions = true
	expect(t, b.connect(bucketConfig("a")).Issue(t.Context(), ticket), errUnconditional)
}

func runTrial(t *testing.T, c *Client) []int {
	trial := Trial{Client: c, First: 100}
	expect(t, trial.Begin(t.Context()), nil)
	winners, err := trial.Race(t.Context())
	expect(t, errors.Join(err, trial.End(t.Context())), nil)
	return winners
}

func TestATrialFindsAStoreThatIsNotAtomic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBucket()
		b.isRacy = true
		if winners := runTrial(t, b.connect(bucketConfig("a"))); slices.Max(winners) < 2 || len(b.objects) > 0 {
			t.Errorf("the winners are %v, and %v is left", winners, b.objects)
		}
	})
}

func TestStoresWithQuirksWork(t *testing.T) {
	for name, configure := range map[string]func(*bucket){
		"only unquoted tags": func(b *bucket) { b.matches = func(tag, content string) bool { return tag == content } },
		"one write a second": func(b *bucket) { b.written = map[string]time.Time{} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBucket()
				configure(b)
				c := b.connect(bucketConfig("a"))
				checkTicketLife(t, c)
				expect(t, c.probe(t.Context()), nil)
				if winners := runTrial(t, c); slices.Min(winners) != 1 || slices.Max(winners) != 1 {
					t.Errorf("the winners are %v", winners)
				}
			})
		})
	}
}

func TestTheProbeFindsAStoreOnWhichClaimsFail(t *testing.T) {
	b := newBucket()
	c := b.connect(bucketConfig("a"))
	b.matches = func(string, string) bool { return false }
	expect(t, c.probe(t.Context()), errChanged)

	b.matches = func(tag, content string) bool { return tag == strconv.Quote(content) || tag[0] != '"' }
	expect(t, c.probe(t.Context()), errUnconditional)
}

func TestTheStatementOfThePolicy(t *testing.T) {
	const token = " { token ABCDEFGHIJKLMNOPQRSTUVWXYZ }"
	for text, want := range map[string]string{
		"https://pi/" + token:                        "https://pi:12424",
		`"https://[fd00::1]"` + token:                "https://[fd00::1]:12424",
		"s3:https://s3.test/b/c { s3_key a SECRET }": "s3:https://s3.test/b/c",

		"http://pi" + token:                           "",
		"https://pi/bucket" + token:                   "",
		"https://a:SECRET@pi" + token:                 "",
		"https://pi":                                  "",
		"https://pi { token SECRET }":                 "",
		"https://pi { s3_key a SECRET }":              "",
		"s3:https://s3.test { s3_key a SECRET }":      "",
		"s3:https://s3.test/b/.. { s3_key a SECRET }": "",
	} {
		statements, err := syntax.Parse("policy", []byte("witness "+text))
		expect(t, err, nil)

		var config Config
		err = config.Set(&statements[0])
		if (err == nil && config.URL != want) || (err != nil && (want != "" || strings.Contains(err.Error(), "SECRET"))) {
			t.Errorf("%s: got %q and %v, want %q", text, config.URL, err, want)
		}
	}
}

func FuzzReadReply(f *testing.F) {
	f.Add(403, "<Error><Code>AccessDenied</Code></Error>")
	f.Add(301, "<Code>\x1b[2J</Code>")
	f.Fuzz(func(t *testing.T, status int, body string) {
		_, err := readReply(http.MethodPut, &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))})
		if err == nil && status/100 != 2 {
			t.Errorf("status %d is a success", status)
		}
		if err != nil && (len(err.Error()) > 100 || strings.ContainsAny(err.Error(), "\x1b\n`")) {
			t.Errorf("the witness has chosen the message %q", err)
		}
	})
}
