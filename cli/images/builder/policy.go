package builder

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Buildah and Podman take an image from any path of this machine, as in "FROM oci:/path". A Dockerfile may be
// untrusted, so they get a signature policy that rejects such sources; see containers-policy.json(5).

// fileTransports lists the transports whose image names are paths; see containers-transports(5).
var fileTransports = []string{"dir", "docker-archive", "oci", "oci-archive", "ostree", "sif", "tarball"}

// machinePolicy returns the policy that the builders use by default. A machine whose builder runs in a VM has none.
func machinePolicy() ([]byte, error) {
	home, _ := os.UserHomeDir()
	paths := []string{os.Getenv("CONTAINERS_POLICY_JSON"), filepath.Join(home, ".config/containers/policy.json"), "/etc/containers/policy.json"}
	for _, path := range paths {
		if !filepath.IsAbs(path) { // it would lead into the project
			continue
		}
		if text, err := os.ReadFile(path); !errors.Is(err, fs.ErrNotExist) {
			return text, err
		}
	}

	return []byte(`{"default": [{"type": "insecureAcceptAnything"}]}`), nil
}

// writePolicy writes the machine's policy, without fileTransports, to a new temporary file.
func writePolicy() (path string, err error) {
	text, err := machinePolicy()
	if err != nil {
		return "", err
	}

	var policy struct {
		Default    json.RawMessage            `json:"default"`
		Transports map[string]json.RawMessage `json:"transports"`
	}
	if err := json.Unmarshal(text, &policy); err != nil {
		return "", fmt.Errorf("read this machine's policy.json: %w", err)
	}

	if policy.Transports == nil {
		policy.Transports = map[string]json.RawMessage{}
	}
	for _, transport := range fileTransports {
		policy.Transports[transport] = json.RawMessage(`{"": [{"type": "reject"}]}`)
	}

	file, err := os.CreateTemp("", "colloid-policy-*.json")
	if err != nil {
		return "", err
	}

	err = json.NewEncoder(file).Encode(policy)
	if err := errors.Join(err, file.Close()); err != nil {
		_ = os.Remove(file.Name())
		return "", err
	}
	return file.Name(), nil
}
