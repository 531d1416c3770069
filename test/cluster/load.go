package cluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"
)

// Timeouts for Get and Load. The latter is generous, so that an overloaded machine is not mistaken for an outage.
const (
	requestTimeout = time.Second
	loadTimeout    = 3 * time.Second
)

// answerSizeMax limits the bytes read from a response body.
const answerSizeMax = 1 << 16

// Get fetches a URL from the operator's address. Any status but 200 is an error.
func (c *Cluster) Get(ctx context.Context, url string) (string, error) {
	return get(ctx, c.HTTP(requestTimeout), url)
}

func get(ctx context.Context, client *http.Client, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}

	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(io.LimitReader(response.Body, answerSizeMax))
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s returned %s", url, response.Status)
	}

	return string(body), err
}

// LoadResult summarizes the requests of a Load.
type LoadResult struct {
	Requests, Errors int
	LastError        error
	Longest          time.Duration // time of the slowest answered request
}

// Load sends sequential HTTP requests, for tests that check for uninterrupted service.
type Load struct {
	cancel context.CancelFunc
	done   sync.WaitGroup
	result LoadResult // owned by the goroutine until done is closed
}

// StartLoad sends requests to the URLs round-robin until Stop. Like a client with several addresses, each request falls
// back to the other URLs and fails only if none responds.
func (c *Cluster) StartLoad(ctx context.Context, pause time.Duration, urls func() []string) *Load {
	ctx, cancel := context.WithCancel(ctx)
	l := &Load{cancel: cancel}
	client := c.HTTP(loadTimeout)

	l.done.Go(func() {
		for turn := 0; ctx.Err() == nil; turn++ {
			l.request(ctx, client, urls(), turn)
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
		}
	})

	return l
}

func (l *Load) request(ctx context.Context, client *http.Client, urls []string, turn int) {
	err := fmt.Errorf("no address to send requests to")
	began := time.Now()
	for i := range urls {
		_, err = get(ctx, client, urls[(turn+i)%len(urls)])
		if err == nil {
			break
		}
	}

	if ctx.Err() != nil {
		return // cancelled by Stop
	}

	l.result.Requests++
	if err != nil {
		l.result.Errors++
		l.result.LastError = err
		return
	}

	l.result.Longest = max(l.result.Longest, time.Since(began))
}

// Stop stops the load and returns its result.
func (l *Load) Stop() LoadResult {
	l.cancel()
	l.done.Wait()
	return l.result
}
