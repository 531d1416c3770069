package api

// Plan is the output of `colloid apply --dry-run -o json`.
type Plan struct {
	Digest string     `json:"digest"` // for `colloid apply --seen`
	Steps  []PlanStep `json:"steps"`
}

// PlanStep describes the effect of applying a file on one workload.
type PlanStep struct {
	Key     string   `json:"key"`
	Result  string   `json:"result"`            // created, updated, unchanged, retried, deleted or conflict
	Current string   `json:"current,omitempty"` // Entries.Digest of the value that would be replaced
	Changes []string `json:"changes,omitempty"` // as a dry run prints them
}
