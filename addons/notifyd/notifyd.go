// Package notifyd delivers the cluster's notifications to the webhooks in its host's policy.
//
// meshd decides what to send, and which cell sends it; see package notify. notifyd alone knows the URLs, so nothing that
// arrives over the mesh can read or change them.
package notifyd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"sync"
	"time"

	"colloid.net/internal/policyfile"
	"colloid.net/ipc/api"
)

const (
	// pollInterval also limits the rate of messages to the one per second that Slack accepts.
	pollInterval    = time.Second
	deliveryTimeout = 8 * time.Second
	retryDelayMax   = 30 * time.Second
	// repeatInterval is how often Alertmanager, which forgets its alerts when it restarts, gets the open ones again.
	repeatInterval = time.Minute
)

// Run serves the webhooks until ctx is cancelled or the policy has none. socket is the path of meshd's API socket.
func Run(ctx context.Context, socket string, options policyfile.Options) {
	policy := policyfile.Open(options, ParsePolicy)
	for ctx.Err() == nil && (len(policy.Policy()) > 0 || policy.Err() != nil) {
		current, cancel := context.WithCancel(ctx)
		var senders sync.WaitGroup
		for _, webhook := range policy.Policy() {
			s := &sender{webhook: webhook}
			senders.Go(func() { poll(current, socket, s.step) })
		}

		if err := policy.Err(); err != nil {
			report := func(_ context.Context, client *api.Client) error {
				_, err := ask(client, api.NotifyRequest{Problem: err.Error()})
				return err
			}
			senders.Go(func() { poll(current, socket, report) })
		}

		for sleep(ctx, pollInterval) && !policy.Refresh() {
		}

		cancel()
		senders.Wait()
	}
}

// sleep returns false if ctx was cancelled first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// poll calls step every pollInterval, across restarts of meshd, until ctx is cancelled.
func poll(ctx context.Context, socket string, step func(context.Context, *api.Client) error) {
	for {
		if client, err := api.Dial(socket); err == nil {
			stop := context.AfterFunc(ctx, func() { client.Close() })
			for step(ctx, client) == nil && sleep(ctx, pollInterval) {
			}
			stop()
			client.Close()
		}

		if !sleep(ctx, pollInterval) {
			return
		}
	}
}

func ask(client *api.Client, request api.NotifyRequest) (api.NotifyReply, error) {
	var reply api.NotifyReply
	payload, err := json.Marshal(request)
	if err != nil {
		return reply, err
	}
	err = client.DoJSON(api.CodeNotify, payload, &reply)
	return reply, err
}

// sender delivers to one webhook.
type sender struct {
	webhook    Webhook
	outcome    api.NotifyRequest // of the last delivery, until meshd has it
	retryDelay time.Duration
	retryAt    time.Time
	repeatAt   time.Time
}

// step asks meshd for work, does it, and reports the outcome. It returns only errors of the connection to meshd.
func (s *sender) step(ctx context.Context, client *api.Client) error {
	now := time.Now()
	mustRepeat := s.webhook.Format == "alertmanager" && now.After(s.repeatAt)
	reply, err := s.report(client, mustRepeat)
	if err != nil || now.Before(s.retryAt) {
		return err
	}

	switch {
	case reply.Next != nil:
		err = s.post(ctx, formats[s.webhook.Format](*reply.Next, now))
	case len(reply.Open) > 0 && mustRepeat:
		s.repeatAt = now.Add(repeatInterval)
		err = s.post(ctx, alertmanagerMessage(reply.Open, now))
	default:
		return nil
	}

	if err != nil {
		s.outcome.Problem = fmt.Sprintf("cannot deliver to %v: %v", s.webhook, err)
		s.retryDelay = min(2*s.retryDelay+time.Second, retryDelayMax)
		s.retryAt = time.Now().Add(s.retryDelay)
		slog.Warn(s.outcome.Problem, "retry_in", s.retryDelay)
	} else {
		s.outcome.Delivered = reply.Next
		s.retryDelay = 0
	}

	// The sooner the cluster knows of a delivery, the less likely a successor is to repeat it.
	_, err = s.report(client, false)
	return err
}

func (s *sender) report(client *api.Client, listOpen bool) (api.NotifyReply, error) {
	request := s.outcome
	request.Webhook = s.webhook.id()
	request.ListOpen = listOpen
	reply, err := ask(client, request)
	if err == nil {
		s.outcome = api.NotifyRequest{}
	}
	return reply, err
}

// httpClient follows no redirect, which would turn a POST into a GET that succeeds without delivering anything.
var httpClient = &http.Client{
	Timeout:       deliveryTimeout,
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// post sends a message. Its error does not contain the URL.
func (s *sender) post(ctx context.Context, m message) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.webhook.URL, bytes.NewReader(m.body))
	if err != nil {
		return errors.New("invalid URL")
	}

	request.Header = m.header
	response, err := httpClient.Do(request)
	if failure := new(url.Error); errors.As(err, &failure) {
		return failure.Err
	}
	if err != nil {
		return err
	}
	defer response.Body.Close()

	_, _ = io.CopyN(io.Discard, response.Body, 64<<10) // lets the connection be reused
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("it answered %d %s", response.StatusCode, http.StatusText(response.StatusCode))
	}

	return nil
}
