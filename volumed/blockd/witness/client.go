package witness

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	signer "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"colloid.net/volumed/blockd/replica"
)

const (
	requestTimeout = 4 * time.Second
	replyMax       = 4096
	// attemptsMax limits the writes of one operation.
	attemptsMax = 8
	// throttleDelay is the least time before a throttled write is repeated. Some stores allow one write a second to each object.
	throttleDelay = time.Second
)

// The contents of a ticket's object, besides the ID of its winner.
const (
	free    = "free"
	retired = "retired"
)

const (
	// probeNumber names the object with which hosts test the witness. It is never a ticket.
	probeNumber = 0
	// wrongTag is an entity tag that no object has.
	wrongTag = `"00000000000000000000000000000000"`
)

var (
	errChanged       = errors.New("a conditional write has failed")
	errUnconditional = errors.New("the store ignores If-Match, so it could let both hosts go on alone")
	errThrottled     = errors.New("the store has refused too many requests")
	errBadRequest    = errors.New("status 400")
	errLocal         = errors.New("the witness runs on this host, and would fail with it")
)

// hex formats the name of a ticket's object, and the ID of its winner.
func hex(number uint64) string { return fmt.Sprintf("%016x", number) }

var (
	hexPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)
	// codePattern finds the code in an error of S3. Nothing else of a reply may reach an alarm.
	codePattern = regexp.MustCompile(`<Code>(\w{1,40})</Code>`)
)

// Client talks to one witness. It is safe for concurrent use. Each of its requests ends within four seconds.
type Client struct {
	config    Config
	transport http.RoundTripper // unlike an http.Client, it follows no redirect
	timeout   time.Duration
}

// NewClient returns a client without contacting the witness.
func NewClient(config Config) *Client {
	// Each request has its own connection. A NAT may forget an idle one, and MinIO resets one after a failed condition.
	transport := &http.Transport{DialContext: dialElsewhere, DisableKeepAlives: true, TLSHandshakeTimeout: requestTimeout,
		MaxResponseHeaderBytes: 4 * replyMax, DisableCompression: true}
	if !config.isBucket() {
		transport.TLSClientConfig = tlsConfig(config.Token, "client", "server")
	}
	return &Client{config: config, transport: transport, timeout: requestTimeout}
}

// dialElsewhere connects to any host but this one.
func dialElsewhere(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: requestTimeout}
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	if remote := conn.RemoteAddr().(*net.TCPAddr).IP; remote.IsLoopback() || remote.Equal(conn.LocalAddr().(*net.TCPAddr).IP) {
		conn.Close()
		return nil, errLocal
	}
	return conn, nil
}

// Issue stores a free ticket under a number that was never used.
func (c *Client) Issue(ctx context.Context, number uint64) error {
	if err := c.put(ctx, number, object{content: free}); err != nil {
		return err
	}
	return c.checkCondition(ctx, number)
}

// checkCondition verifies that the witness refuses to overwrite an existing object under a wrong condition. A store can lose
// that ability at any time, as through an upgrade or a new proxy.
func (c *Client) checkCondition(ctx context.Context, number uint64) error {
	for _, tag := range c.spellings(wrongTag) {
		if err := c.checkRefusal(ctx, number, tag); err != nil {
			return err
		}
	}
	return nil
}

// checkRefusal is checkCondition for one spelling of wrongTag.
func (c *Client) checkRefusal(ctx context.Context, number uint64, tag string) error {
	err := c.put(ctx, number, object{content: retired, tag: tag})
	rejectsSpelling := tag != wrongTag && errors.Is(err, errBadRequest)
	if errors.Is(err, errChanged) || rejectsSpelling {
		return nil
	}
	return cmp.Or(err, errUnconditional)
}

// spellings returns the forms of an entity tag that a swap tries in turn. RFC 9110 requires the quotes, but some versions of
// Ceph match only a tag without them.
func (c *Client) spellings(tag string) []string {
	bare := strings.Trim(tag, `"`)
	if !c.config.isBucket() || bare == "" { // an empty tag would be no condition
		return []string{tag}
	}
	return []string{tag, bare}
}

// Check succeeds if a ticket is free. Its refusals are those of Claim.
func (c *Client) Check(ctx context.Context, number uint64) error {
	found, err := c.get(ctx, number)
	if err == nil && found.content != free {
		return replica.ErrRefused
	}
	return err
}

// Claim gives a free ticket to a replica, and also succeeds if the replica already has it. It returns replica.ErrRefused if the
// ticket is taken or retired, and replica.ErrMissing if it does not exist. After any other error, the claim may still take effect.
func (c *Client) Claim(ctx context.Context, number, claimant uint64) error {
	return c.swap(ctx, number, hex(claimant))
}

// swap replaces the content of a free ticket.
func (c *Client) swap(ctx context.Context, number uint64, content string) error {
	// A swap that fails may have lost to an earlier claim of the same replica, which had timed out. Only another read tells.
	var failure error
	mismatches := 0
	for range attemptsMax {
		// The read comes first, because some stores ignore If-Match if the object is missing.
		found, err := c.get(ctx, number)
		switch {
		case err != nil:
			return err
		case found.content == content && content != free:
			return nil
		case found.content != free:
			return replica.ErrRefused
		}

		tags := c.spellings(found.tag)
		_, failure = c.request(ctx, http.MethodPut, number, object{content: content, tag: tags[mismatches%len(tags)]})
		switch {
		case errors.Is(failure, errChanged):
			mismatches++
		case errors.Is(failure, errThrottled):
			backOff(ctx)
		default:
			return failure
		}
	}

	return failure
}

// backOff waits after a throttled write. The jitter separates the hosts that have collided.
func backOff(ctx context.Context) {
	select {
	case <-time.After(throttleDelay + rand.N(throttleDelay/2)):
	case <-ctx.Done():
	}
}

// Retire makes all later claims of a ticket fail. It overwrites the object: on a store that ignores If-Match for a missing
// object, a deletion would let a claim that is under way succeed.
func (c *Client) Retire(ctx context.Context, number uint64) error {
	return c.put(ctx, number, object{content: retired})
}

func (c *Client) remove(ctx context.Context, number uint64) error {
	_, err := c.request(ctx, http.MethodDelete, number, object{})
	return err
}

// probe tests every kind of request that a failover needs.
func (c *Client) probe(ctx context.Context) error {
	if err := c.Issue(ctx, probeNumber); err != nil {
		return err
	}
	return c.swap(ctx, probeNumber, free)
}

// object is the content of an object with its entity tag. In a request, the tag is a condition, and may be empty.
type object struct{ content, tag string }

func (c *Client) get(ctx context.Context, number uint64) (object, error) {
	found, err := c.request(ctx, http.MethodGet, number, object{})
	isTicket := found.content == free || found.content == retired || hexPattern.MatchString(found.content)
	if err == nil && (!isTicket || found.tag == "") {
		err = errors.New("the reply is not a ticket with an ETag")
	}
	return found, err
}

func (c *Client) put(ctx context.Context, number uint64, o object) error {
	for attempt := 1; ; attempt++ {
		_, err := c.request(ctx, http.MethodPut, number, o)
		if !errors.Is(err, errThrottled) || attempt == attemptsMax {
			return err
		}
		backOff(ctx)
	}
}

func (c *Client) request(ctx context.Context, method string, number uint64, o object) (object, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, method, c.config.endpoint()+"/"+hex(number), strings.NewReader(o.content))
	if err != nil {
		return object{}, err
	}

	request.Header.Set("Cache-Control", "no-store")
	if o.tag != "" {
		request.Header.Set("If-Match", o.tag)
	}
	if err := c.sign(request, o.content); err != nil {
		return object{}, fmt.Errorf("sign the request: %w", err)
	}

	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return object{}, causeOf(err)
	}
	defer response.Body.Close()

	return readReply(method, response)
}

// sign adds AWS Signature Version 4 to a request for a bucket.
func (c *Client) sign(request *http.Request, content string) error {
	if !c.config.isBucket() {
		return nil
	}

	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	request.Header.Set("X-Amz-Content-Sha256", digest)

	key := aws.Credentials{AccessKeyID: c.config.AccessKey, SecretAccessKey: c.config.SecretKey}
	region := cmp.Or(c.config.Region, "us-east-1")
	return signer.NewSigner().SignHTTP(request.Context(), key, request, digest, "s3", region, time.Now())
}

func readReply(method string, response *http.Response) (object, error) {
	body, err := io.ReadAll(io.LimitReader(response.Body, replyMax))
	if err != nil {
		return object{}, causeOf(err)
	}

	status := response.StatusCode
	code := http.StatusText(status)
	if match := codePattern.FindSubmatch(body); match != nil {
		code = string(match[1])
	}

	switch {
	case status == http.StatusOK || status == http.StatusNoContent:
		return object{content: string(body), tag: response.Header.Get("ETag")}, nil
	case status == http.StatusPreconditionFailed || code == "ConditionalRequestConflict":
		return object{}, errChanged
	case status == http.StatusTooManyRequests || code == "SlowDown":
		return object{}, errThrottled
	case status == http.StatusBadRequest:
		return object{}, fmt.Errorf("%s has failed with %w (%s)", method, errBadRequest, code)
	case status == http.StatusNotFound && method == http.MethodGet:
		return object{}, replica.ErrMissing
	case status == http.StatusNotFound && method == http.MethodDelete:
		return object{}, nil
	}

	return object{}, fmt.Errorf("%s has failed with status %d (%s)", method, status, code)
}

// causeOf strips a network error of the details that differ between attempts, such as ports, so that its alarm stays the same.
func causeOf(err error) error {
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return fmt.Errorf("cannot resolve %s", lookup.Name)
	}
	if failure, ok := errors.AsType[net.Error](err); ok && failure.Timeout() {
		return fmt.Errorf("no answer within %v", requestTimeout)
	}
	if operation, ok := errors.AsType[*net.OpError](err); ok {
		return operation.Err
	}
	return err
}
