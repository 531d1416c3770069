package ingress

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

// The rate of new secrets is limited, so that a compromised edged cannot fill every cell's disk.
const (
	storedBurst    = api.EdgeSecretsMax
	storedPerSweep = 32
)

// Sweep implements controller.Controller.
func (c *Controller) Sweep() { c.recentSecrets = max(0, c.recentSecrets-storedPerSweep) }

// secrets yields the key and body of each edge's secrets.
func (c *Controller) secrets(yield func(string, blobs.ID) bool) {
	for _, cell := range c.cells() {
		for _, subject := range slices.Sorted(maps.Keys(c.records[cell])) {
			key := schema.EdgeKey(cell, subject)
			digest, ok := schema.EdgeSecret([]byte(key), c.records[cell][subject])
			if ok && !yield(key, blobs.ID{Workload: schema.EdgeSecretOwner, Digest: digest}) {
				return
			}
		}
	}
}

// secretsVersion returns a number that changes with the set of secrets that this cell has, and whether any is missing.
func (c *Controller) secretsVersion() (version uint64, incomplete bool) {
	for key, id := range c.secrets {
		if c.bodies.Has(id) {
			version += c.host.Store().Hash([]byte(key))
		} else {
			incomplete = true
		}
	}
	return version, incomplete
}

// fetch serves api.CodeEdgeFetch: it returns the secrets of all edges that have arrived here, each once.
func (c *Controller) fetch([]byte) (any, error) {
	all, seen := [][]byte{}, map[blobs.ID]bool{}
	for _, id := range c.secrets {
		if seen[id] {
			continue
		}
		seen[id] = true
		if plain, err := c.bodies.Open(id); err == nil && len(plain) <= api.EdgeSecretSizeMax {
			all = append(all, plain)
		}
	}

	return all, nil
}

// share serves api.CodeEdgeShare: it stores the local edge's secrets, and makes them this cell's only published ones.
func (c *Controller) share(payload []byte) (any, error) {
	var secrets [][]byte
	if json.Unmarshal(payload, &secrets) != nil || len(secrets) > api.EdgeSecretsMax ||
		slices.ContainsFunc(secrets, func(s []byte) bool { return len(s) > api.EdgeSecretSizeMax }) {
		return nil, fmt.Errorf("expected at most %d secrets of at most %d bytes", api.EdgeSecretsMax, api.EdgeSecretSizeMax)
	}

	values := map[string][]byte{}
	for _, plain := range secrets {
		digest, sealed := c.host.Seal(schema.EdgeSecretOwner, plain)
		if id := (blobs.ID{Workload: schema.EdgeSecretOwner, Digest: digest}); !c.bodies.Has(id) {
			// The rate limit keeps a compromised edged from filling every cell's disk. Sweep lowers the count.
			if c.recentSecrets == storedBurst {
				return nil, errors.New("edged has shared too many new secrets within a minute")
			}
			c.recentSecrets++
			c.bodies.Keep(id, sealed, func(error) {}) // the store retries a failed write
		}

		values[schema.EdgeSecretPrefix+hex.EncodeToString(digest[:8])] = digest[:]
	}

	c.replaceRecords(schema.EdgeSecretPrefix, values)
	return nil, nil
}

func (c *Controller) renew(payload []byte) (any, error) {
	if len(payload) != 1 || payload[0] > 1 {
		return nil, errors.New("malformed renewal request")
	}
	subject := [...]string{renewSubject, renewCASubject}[payload[0]]
	c.host.Publish(schema.EdgeKey(c.host.Self().ID, subject), c.host.Wall().UTC().AppendFormat(nil, time.RFC3339Nano))
	return nil, nil
}

// retry serves api.CodeRetryCertificates. It also drops the requests for hosts that no longer have a route.
func (c *Controller) retry(payload []byte) (any, error) {
	values := map[string][]byte{}
	routes, _ := c.routes()
	for _, route := range routes {
		subject := c.subject(retryPrefix, route.Host)
		if route.Workload == string(payload) {
			values[subject] = c.host.Wall().UTC().AppendFormat(nil, time.RFC3339Nano)
		} else if values[subject] == nil {
			values[subject] = c.records[c.host.Self().ID][subject]
		}
	}

	c.replaceRecords(retryPrefix, values)
	return nil, nil
}

// latest returns the time of the last renewal request. One from the future would make every new certificate due.
func (c *Controller) latest(subject string) (latest time.Time) {
	for _, records := range c.records {
		if records[subject] == nil {
			continue
		}
		if t, _ := time.Parse(time.RFC3339Nano, string(records[subject])); t.After(latest) && !t.After(c.host.Wall()) {
			latest = t
		}
	}
	return latest
}
