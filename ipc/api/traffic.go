package api

import "time"

// An edge's cell counts the requests of each project for every TrafficInterval, and keeps the counts in memory for
// TrafficRetained. They are not replicated: a stream of kind StreamTraffic, named by the project, returns them.
const (
	TrafficInterval = 10 * time.Second
	TrafficRetained = time.Hour
)

// Traffic describes a project's recent requests at one edge.
type Traffic struct {
	// Since is when the cell began to count. It is zero if the cell has not been an edge since meshd started.
	Since time.Time `json:"since,omitzero"`
	// Intervals is in order of time, and leaves out those without a request.
	Intervals []RequestCounts `json:"intervals,omitempty"`
}

// RequestCounts sums up the requests that ended in one interval.
type RequestCounts struct {
	Start    int64   `json:"start"` // in Unix seconds
	Requests uint64  `json:"requests"`
	Errors   uint64  `json:"errors,omitempty"` // responses with a 5xx status
	Seconds  float64 `json:"seconds"`          // see RouteReport.ResponseSeconds
}

// Add adds the counts of other to c.
func (c *RequestCounts) Add(other RequestCounts) {
	c.Requests += other.Requests
	c.Errors += other.Errors
	c.Seconds += other.Seconds
}
