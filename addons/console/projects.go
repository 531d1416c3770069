package console

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"colloid.net/internal/projects"
	"colloid.net/ipc/api"
)

const (
	trafficTimeout  = 5 * time.Second
	trafficBytesMax = 1 << 20
	// trafficReadersMax is the number of edges that one request asks at a time.
	trafficReadersMax = 4
)

// outagesView is the body of GET /api/projects/NAME/outages.
type outagesView struct {
	Outages   []api.Outage `json:"outages,omitempty"`
	Unwatched []api.Period `json:"unwatched,omitempty"`
}

func (s *server) outages(w http.ResponseWriter, r *http.Request) {
	events := s.Feed.Latest().Outages
	view := outagesView{Outages: projects.Outages(events, r.PathValue("name"))}
	for _, e := range events {
		if e.Unwatched != nil {
			view.Unwatched = append(view.Unwatched, *e.Unwatched)
		}
	}

	writeJSON(w, r, view)
}

// trafficView is the body of GET /api/projects/NAME/traffic.
type trafficView struct {
	Points []trafficPoint `json:"points,omitempty"`
	// Incomplete has the IDs of the edges whose requests are missing from some or all of the points.
	Incomplete []string `json:"incomplete,omitempty"`
}

// trafficPoint describes one interval at all edges.
type trafficPoint struct {
	Time     int64    `json:"time"`     // its end, in Unix milliseconds
	Requests float64  `json:"requests"` // per minute
	Errors   float64  `json:"errors"`   // per minute
	Latency  *float64 `json:"latency"`  // the average in milliseconds, or nil without a request
}

// edgeTraffic is an edge's answer. Since is zero if there was none.
type edgeTraffic struct {
	cell string
	api.Traffic
}

func (s *server) traffic(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), trafficTimeout)
	defer cancel()

	var edges []api.Edge
	if status := s.Feed.Latest().Status; status != nil && status.Ingress != nil {
		edges = status.Ingress.Edges
	}

	answers := make([]edgeTraffic, len(edges))
	turns := make(chan struct{}, trafficReadersMax)
	var readers sync.WaitGroup
	for i, edge := range edges {
		answers[i].cell = edge.Cell
		if !edge.Up {
			continue
		}

		turns <- struct{}{}
		readers.Go(func() {
			defer func() { <-turns }()
			if traffic, err := s.askEdge(ctx, edge.Cell, r.PathValue("name")); err == nil {
				answers[i].Traffic = traffic
			}
		})
	}

	readers.Wait()
	writeJSON(w, r, sumTraffic(answers, time.Now()))
}

func (s *server) askEdge(ctx context.Context, cell, project string) (traffic api.Traffic, err error) {
	id, err := strconv.ParseUint(cell, 16, 64)
	if err != nil {
		return traffic, err
	}

	stream, err := api.SocketDialer(s.Socket).OpenStream(api.StreamOpen{Kind: api.StreamTraffic, Cell: id, Name: project})
	if err != nil {
		return traffic, err
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { stream.Close() })()

	err = json.NewDecoder(io.LimitReader(stream, trafficBytesMax)).Decode(&traffic)
	return traffic, err
}

// sumTraffic returns a point for each finished interval since the first edge began to count.
func sumTraffic(edges []edgeTraffic, now time.Time) (view trafficView) {
	sums := map[int64]api.RequestCounts{}
	var span time.Duration
	for _, edge := range edges {
		if !edge.Since.IsZero() {
			span = max(span, min(now.Sub(edge.Since), api.TrafficRetained))
		}
		for _, counts := range edge.Intervals {
			sum := sums[counts.Start]
			sum.Add(counts)
			sums[counts.Start] = sum
		}
	}

	const perMinute = float64(time.Minute / api.TrafficInterval)
	firstRequest := now
	for start := now.Add(-span).Truncate(api.TrafficInterval); now.Sub(start) >= api.TrafficInterval; start = start.Add(api.TrafficInterval) {
		sum, end := sums[start.Unix()], start.Add(api.TrafficInterval)
		point := trafficPoint{Time: end.UnixMilli(), Requests: perMinute * float64(sum.Requests), Errors: perMinute * float64(sum.Errors)}
		if sum.Requests > 0 {
			point.Latency = new(1000 * sum.Seconds / float64(sum.Requests))
		}
		if sum.Requests > 0 && end.Before(firstRequest) {
			firstRequest = end
		}

		view.Points = append(view.Points, point)
	}

	for _, edge := range edges {
		if edge.Since.IsZero() || edge.Since.After(firstRequest) {
			view.Incomplete = append(view.Incomplete, edge.cell)
		}
	}

	return view
}
