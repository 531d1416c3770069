package proxy

import (
	"context"
	"mime"
	"net/http"
	"slices"
	"strings"
)

// A stream is a WebSocket, or an event stream that answers a GET. It has no end of its own, and its client reconnects. A server
// that lets its open requests finish would wait for its streams until it is killed, and all visitors would wait with it.

func isStream(request *http.Request, response *http.Response) bool {
	if response.StatusCode == http.StatusSwitchingProtocols {
		return strings.EqualFold(response.Header.Get("Upgrade"), "websocket")
	}

	contentType := response.Header.Get("Content-Type")
	if request.Method != http.MethodGet || !strings.Contains(strings.ToLower(contentType), "event-stream") {
		return false
	}

	mediaType, _, _ := mime.ParseMediaType(contentType) // it returns the type also if a parameter is invalid
	return mediaType == "text/event-stream"
}

// watchStream closes a stream if the endpoint's streams have been closed, or are closed before the request ends.
func (e *endpoint) watchStream(request *http.Request, response *http.Response) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	body := response.Body
	stop := context.AfterFunc(e.streams, func() { body.Close() })
	context.AfterFunc(request.Context(), func() { stop() })
}

// closeStreams closes the streams of a route's stopping instances, if visitors have to wait for their successor.
func (r *route) closeStreams() {
	if r.canServe() {
		return
	}

	for _, e := range *r.endpoints.Load() {
		e.mutex.Lock()
		if e.desired.Stopping {
			e.closeStreams()
		}
		e.mutex.Unlock()
	}
}

// canServe reports whether the route has an endpoint that answers, as far as the edge knows.
func (r *route) canServe() bool {
	return slices.ContainsFunc(*r.endpoints.Load(), func(e *endpoint) bool { return e.rank.Load() < silent })
}
