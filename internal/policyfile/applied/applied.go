// Package applied reads what the cluster file has last given to a host, so that the daemons can report drift.
package applied

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/workload/syntax"
)

// The names of the files.
const (
	// RecordName is a JSON document that includes a Record. It lies beside the state directories of the daemons. Only root can
	// read it, because a digest would let others guess a password.
	RecordName = "cluster.json"
	// RevisionName holds the cluster's ID and the number of the revision, with a space between them. It lies beside the
	// policy files, because meshd sees no state directory but its own.
	RevisionName = "cluster.revision"
)

// Record holds the Digest that each policy file should have, by path.
type Record struct {
	Digests map[string]string `json:"digests"`
}

// Revision returns the content of RevisionName in a directory, or zeros.
func Revision(directory string) (cluster string, revision uint64) {
	text, _ := os.ReadFile(filepath.Join(directory, RevisionName)) // a host that was set up by hand has none
	_, _ = fmt.Sscan(string(text), &cluster, &revision)
	return cluster, revision
}

// Digest identifies the statements of a policy, whatever their order, layout and comments. It is empty for invalid text.
func Digest(text []byte) string {
	tree, err := syntax.Parse("", text)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x", digestOf(tree))
}

func digestOf(block []syntax.Statement) [sha256.Size]byte {
	var lines []string
	for _, s := range block {
		words := []string{s.Name}
		for _, argument := range s.Arguments {
			words = append(words, argument.Text)
		}
		lines = append(lines, fmt.Sprintf("%q %x", words, digestOf(s.Body)))
	}

	slices.Sort(lines)
	return sha256.Sum256(fmt.Append(nil, slices.Compact(lines)))
}

// writeGrace is the time that a command has between writing a policy and writing the record.
const writeGrace = 15 * time.Second

// Drifted returns the sorted paths of the policy files that differ from the record in a directory, if there is one.
func Drifted(directory string) (paths []string) {
	var record Record
	text, _ := policyfile.Read(filepath.Join(directory, RecordName), nil)
	if json.Unmarshal(text, &record) != nil {
		return nil
	}

	for _, path := range slices.Sorted(maps.Keys(record.Digests)) {
		if differs(path, record.Digests[path]) {
			paths = append(paths, path)
		}
	}
	return paths
}

func differs(path, digest string) bool {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return digest != Digest(nil)
	}
	if err != nil || time.Since(info.ModTime()).Abs() < writeGrace {
		return false
	}

	text, err := policyfile.Read(path, nil) // if this fails, the file's own helper raises an alarm
	return err == nil && Digest(text) != digest
}
