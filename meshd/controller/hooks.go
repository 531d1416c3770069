package controller

import (
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// Advertisement is what the cell offers to the cluster.
type Advertisement struct {
	Flags    uint32               // schema.Flag*
	Capacity *schema.CellCapacity // nil keeps the published value
	Labels   map[string]string    // see OverrideLabels
}

// OverrideLabels returns labels with the overrides applied, sorted by name. An empty override removes its label.
func OverrideLabels(labels [][2]string, overrides map[string]string) (result [][2]string) {
	merged := map[string]string{}
	for _, label := range labels {
		merged[label[0]] = label[1]
	}

	maps.Copy(merged, overrides)
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		if value, overridden := overrides[name]; !overridden || value != "" {
			result = append(result, [2]string{name, merged[name]})
		}
	}

	return result
}

// WriteHooks maintains the data that accompanies an operator key, such as its secrets and history.
type WriteHooks interface {
	// Replace is called before a write. The returned function is called once the write is durable.
	Replace(key string, value []byte) (committed func())
	// Reveal returns the non-secret parts of a value's environment: names, and the settings for workload.Join.
	Reveal(key string, value []byte) (secretNames []string, launch []byte)
	// Export returns the plaintext that must accompany a value into another cluster, or nil.
	Export(key string, value []byte) []byte
	// Import stores the result of Export in the current cluster and returns the value to write.
	Import(key string, value, exported []byte) []byte
}

// Evacuator moves work off a cell. Its errors are shown to the operator.
type Evacuator interface {
	// BeginLeave vetoes or starts the handover of the local cell's work, which may take up to limit.
	BeginLeave(limit time.Duration, force, abandon bool) error
	// ContinueLeave is called on every tick until it reports completion or an error, which cancels the leave.
	ContinueLeave() (done bool, err error)
	// CancelLeave ends the handover, whichever evacuator has reported the error.
	CancelLeave()
	// Remaining lists the local instances that may still be running.
	Remaining() []api.LeftInstance
}
