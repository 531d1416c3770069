package api

import "fmt"

// PortAnswer is what a port of a container has answered to a request for /.
type PortAnswer struct {
	Port uint16 `json:"port"`
	// Status is an HTTP status, or else StatusSilent or StatusNotHTTP.
	Status int `json:"status"`
}

// The values of PortAnswer.Status that no HTTP server sends.
const (
	StatusSilent  = 0 // nothing listens, or no answer came in time
	StatusNotHTTP = 1
)

// Works reports whether the answer is one that later releases are measured against.
func (a PortAnswer) Works() bool { return 200 <= a.Status && a.Status < 500 }

// Keeps reports whether the answer is no worse than an earlier one that has worked. A page or a redirect may become a 401 or a
// 403, because the new release may require a login.
func (a PortAnswer) Keeps(earlier PortAnswer) bool {
	asksForLogin := a.Status == 401 || a.Status == 403
	return a.Works() && (earlier.Status >= 400 || a.Status < 400 || asksForLogin)
}

// Describe compares the answer with an earlier one.
func (a PortAnswer) Describe(earlier PortAnswer) string {
	answer := fmt.Sprint("answers ", a.Status)
	switch a.Status {
	case StatusSilent:
		answer = "does not answer"
	case StatusNotHTTP:
		answer = "gives no HTTP response"
	}
	return fmt.Sprintf("port %d %s, but answered %d before", a.Port, answer, earlier.Status)
}

// PortCheck says whether a workload's ports answer as they did before its project's current release.
type PortCheck struct {
	State PortCheckState `json:"state"`
	// Answers are those of the last release that has passed.
	Answers []PortAnswer `json:"answers"`
	// Failure describes a port that has been asked since, and has answered worse.
	Failure string `json:"failure,omitempty"`
}

// PortCheckState is the progress of a PortCheck.
type PortCheckState string

// The states of a port check.
const (
	PortsWaiting PortCheckState = "waiting" // the project is still being rolled out, or the workload is stopped
	PortsPending PortCheckState = "pending" // the ports are being asked
	PortsPassed  PortCheckState = "passed"
	PortsFailed  PortCheckState = "failed" // the update's deadline has passed, but a good answer still counts
)
