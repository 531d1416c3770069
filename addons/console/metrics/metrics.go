// Package metrics serves a cell's metrics to Prometheus. A scrape reads the feed's latest snapshot, so scrapers cannot
// put load on meshd.
package metrics

import (
	"log"
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"colloid.net/addons/console/feed"
	"colloid.net/internal/metrics"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// New returns a handler that serves /metrics.
func New(source *feed.Feed) http.Handler {
	gatherer := metrics.NewGatherer(func() (*api.Status, []attach.InstanceUsage) {
		snapshot := source.Latest()
		if snapshot.Problem != "" {
			return nil, nil // nothing is exported from a stale snapshot
		}

		var usage []attach.InstanceUsage
		for _, u := range source.Usage.Current() {
			usage = append(usage, u.InstanceUsage)
		}
		return snapshot.Status, usage
	})

	// A duplicate series from one cell must not hide all other metrics.
	options := promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, ErrorLog: log.Default(), MaxRequestsInFlight: 8}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(gatherer, options))
	return mux
}
