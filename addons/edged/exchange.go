package edged

import (
	"bytes"

	"colloid.net/ipc/api"
)

// exchange is the last report that meshd has received on a connection, and its answer.
type exchange struct {
	report []byte
	config api.EdgeConfig
}

// run sends a report, and returns the configuration, which the caller must not modify. If the report is unchanged and meshd has
// allowed that, run only asks whether the configuration is still current.
func (e *exchange) run(client *api.Client, report []byte) (api.EdgeConfig, error) {
	if e.config.MayRest && bytes.Equal(report, e.report) {
		var isCurrent bool
		if err := client.DoJSON(api.CodeEdgeSync, nil, &isCurrent); err != nil || isCurrent {
			return e.config, err
		}
	}

	*e = exchange{report: report}
	err := client.DoJSON(api.CodeEdgeSync, report, &e.config)
	return e.config, err
}
