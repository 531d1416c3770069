package protocol

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// Refusal is a final answer: the request had no effect, and no other member would accept it.
type Refusal struct {
	Conflict bool // a compare-and-set failed
	Text     string
}

func (r *Refusal) Error() string { return r.Text }

// Refuse returns a *Refusal.
func Refuse(format string, arguments ...any) error {
	return &Refusal{Text: fmt.Sprintf(format, arguments...)}
}

// ErrNoQuorum means that no leader answered in time. A write may still have been committed.
var ErrNoQuorum = errors.New("the control plane has no quorum or is unreachable")

const (
	// CallTimeout is the default timeout of Client.Call. It spans several elections.
	CallTimeout = 10 * time.Second
	// hedgeDelay is how long Call waits for one member before it also asks the next.
	hedgeDelay    = 400 * time.Millisecond
	retryInterval = 150 * time.Millisecond
)

// Client calls the control plane. It is safe for concurrent use.
type Client struct {
	Members []trust.Operator
	// Dial returns an authenticated connection to a member.
	Dial func(context.Context, trust.Operator) (net.Conn, error)
}

// ViaCell returns a client that connects through a cell's API socket.
func ViaCell(cell api.Dialer, members []trust.Operator) *Client {
	return &Client{members, func(ctx context.Context, to trust.Operator) (net.Conn, error) {
		return cell.Control(ctx, to.Key)
	}}
}

// Call sends a request to the leader through any member, and retries until ctx expires or, if it has no deadline, for
// CallTimeout. The request may arrive more than once. A failed call returns a *Refusal or ErrNoQuorum.
func (c *Client) Call(ctx context.Context, path string, in, out any) error {
	deadline, limited := ctx.Deadline()
	if !limited {
		deadline = time.Now().Add(CallTimeout)
	}

	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	type answer struct {
		body json.RawMessage
		err  error
	}

	answers := make(chan answer)
	ask := func(member trust.Operator) {
		for ; ctx.Err() == nil; time.Sleep(retryInterval) {
			var a answer
			a.err = c.Post(ctx, member, path, in, &a.body)
			select {
			case answers <- a:
			case <-ctx.Done():
			}
		}
	}

	cause := errors.New("no member answers")
	for waiting := c.Members; ; {
		if len(waiting) > 0 {
			go ask(waiting[0])
			waiting = waiting[1:]
		}

		select {
		case a := <-answers:
			if _, final := errors.AsType[*Refusal](a.err); final || a.err == nil && out == nil {
				return a.err
			} else if a.err == nil {
				return json.Unmarshal(a.body, out)
			} else if ctx.Err() == nil {
				cause = a.err
			}
		case <-time.After(hedgeDelay):
		case <-ctx.Done():
			return fmt.Errorf("%w (%v)", ErrNoQuorum, cause)
		}
	}
}

// Post sends a request to one member, once.
func (c *Client) Post(ctx context.Context, to trust.Operator, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}

	request, err := http.NewRequest(http.MethodPost, "http://controld"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}

	connection, err := c.Dial(ctx, to)
	if err != nil {
		return err
	}
	defer connection.Close()
	defer context.AfterFunc(ctx, func() { connection.Close() })()

	var response *http.Response
	err = request.Write(connection)
	if err == nil {
		response, err = http.ReadResponse(bufio.NewReader(io.LimitReader(connection, StateMax)), request)
	}
	if err != nil {
		return fmt.Errorf("%s closed the connection without an answer", to.Address)
	}
	body, err = io.ReadAll(response.Body)
	if err != nil {
		return err
	}

	switch response.StatusCode {
	case http.StatusOK:
		return json.Unmarshal(body, out)
	case http.StatusServiceUnavailable:
		return fmt.Errorf("%s: %.500s", to.Address, bytes.TrimSpace(body))
	}

	return &Refusal{response.StatusCode == http.StatusConflict, fmt.Sprintf("%.500s", bytes.TrimSpace(body))}
}

// Reply answers a call. An error other than a *Refusal makes the client retry.
func Reply(w http.ResponseWriter, document any, err error) {
	switch refusal, final := errors.AsType[*Refusal](err); {
	case err == nil:
		_ = json.NewEncoder(w).Encode(document) // the client retries if the connection fails
	case !final:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	case refusal.Conflict:
		http.Error(w, err.Error(), http.StatusConflict)
	default:
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

// Publish stores a member's statement in a cell. It retries for 2 s while the cell is busy, because the leader and the
// CLI may store the same statement at once.
func Publish(cell *api.Client, s *trust.Statement) error {
	for deadline := time.Now().Add(2 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		_, err := cell.Do(api.CodeControlPublish, s.Encode())
		reply, ok := errors.AsType[*api.ReplyError](err)
		isBusy := ok && reply.Errno == api.ErrorAgain
		if !isBusy || time.Now().After(deadline) {
			return err
		}
	}
}
