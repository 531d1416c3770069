package clitest

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/internal/policyfile/applied"
	"colloid.net/internal/trust"
)

// This file gives the hosts of a Cluster the root shell that provisioning uses.

const (
	// NewHost has the package and a running cell, which is not a member until it is connected.
	NewHost = "host6"
	// OtherClusterID is the cluster of that cell until then.
	OtherClusterID trust.ID = 0xdd

	recordPath = "/var/lib/colloid/" + applied.RecordName
	loginsPath = "/var/lib/" + clusterfile.RelayUser + "/.ssh/authorized_keys"
	pinPath    = "/etc/colloid/trust.policy"
)

// members returns the hosts whose cells a host knows.
func (c *Cluster) members(host string) []string {
	if c.Store.Cluster == OtherClusterID || (host == NewHost && !c.hasJoined) {
		return []string{NewHost}
	}

	members := slices.DeleteFunc(slices.Clone(Hosts), func(name string) bool { return name == c.departed })
	if c.hasJoined {
		members = append(members, NewHost)
	}
	return members
}

func (c *Cluster) clusterOf(host string) trust.ID {
	if host == NewHost && !c.hasJoined {
		return OtherClusterID
	}
	return c.Store.Cluster
}

func (c *Cluster) labelsOf(host string) map[string]string {
	var labels map[string]string
	for _, head := range c.Store.Heads["cell."+CellID(host)+".labels"] {
		labels = map[string]string{}
		for field := range strings.FieldsSeq(string(head.Value)) {
			if name, value, _ := strings.Cut(field, "="); value != "" {
				labels[name] = value
			}
		}
	}
	return labels
}

// shell answers the scripts of package provision.
func (c *Cluster) shell(destination ssh.Destination, input io.Reader, words ...string) ([]byte, error) {
	host, script := destination.Host, words[2]
	if c.isDown(host) || c.Applied == nil {
		return nil, errors.New("no route to host")
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	var text []byte
	var err error
	switch {
	case strings.Contains(script, "uname -s"):
		return c.inspect(host)
	case strings.Contains(script, "base64 -w0"):
		text, err = c.load(host)
	case strings.HasSuffix(script, `then cat "$1"; fi`):
		text = []byte(c.Files[words[4]])
	case strings.Contains(script, "mktemp"):
		err = c.writeFile(host, input, words[4], words[8])
	case strings.Contains(script, "status -o json"):
		text, err = jsonReply(c, host, "root's status", c.statusOf(host))
	case strings.Contains(script, "colloid doctor"):
		text = []byte("[]")
	case strings.Contains(script, "cells leave"):
		c.Acts = append(c.Acts, "leave "+host)
		c.departed = host
	}
	return append([]byte("colloid-output\n"), text...), err
}

func (c *Cluster) inspect(host string) ([]byte, error) {
	type facts struct{ System, Processor, Privileged, Installed, Restic, Controld string }
	f, err := reply(c, host, "facts", facts{"Linux", "x86_64", "yes", "yes", "yes", ""})
	return fmt.Appendf(nil, "uid=0\nformat=deb\nsystemd=999\nsystemd_state=running\ne2fsprogs=yes\n"+
		"system=%s\nprocessor=%s\nprivileged=%s\ninstalled=%s\nrestic=%s\ncontrold=%s\n",
		f.System, f.Processor, f.Privileged, f.Installed, f.Restic, f.Controld), err
}

// load prints a host's status, its pin and its copy of the cluster file.
func (c *Cluster) load(host string) ([]byte, error) {
	current := c.statusOf(host)
	if c.Adjust != nil {
		c.Adjust(&current)
	}

	status, statusErr := jsonReply(c, host, "root's status", current)
	contents := map[string]string{"status": string(status)}

	var recordErr error
	if host != NewHost {
		var f *clusterfile.File
		f, recordErr = reply(c, host, "record", c.Applied)
		if f != nil {
			copied := *f
			copied.Hosts = slices.DeleteFunc(slices.Clone(f.Hosts), func(h *clusterfile.Host) bool { return h == nil })
			record, _ := json.Marshal(map[string]string{"file": copied.String()})
			contents[recordPath] = string(record)
		}

		contents[pinPath] = fmt.Sprintln("root", c.Applied.Root)
		contents[loginsPath] = "restrict ssh-ed25519 AAAA ci\n"
		contents["/etc/colloid/runnerd.policy"] = "exec *\n"
		contents["/etc/colloid/registries.credentials"] = "registry old.test { username a; password b }\n"
	}

	var text []byte
	for _, name := range slices.Sorted(maps.Keys(contents)) {
		text = fmt.Appendf(text, "%s=%s\n", name, base64.StdEncoding.EncodeToString([]byte(contents[name])))
	}
	return text, errors.Join(statusErr, recordErr)
}

// writeFile records the policy that an honest host gets. A pin takes effect on all hosts, which share their statements.
func (c *Cluster) writeFile(host string, input io.Reader, path, action string) error {
	text, _ := io.ReadAll(input)
	if path == loginsPath {
		c.SignedBeforeLogins = len(slices.DeleteFunc(slices.Clone(c.Signed), (*trust.Statement).Disables))
	}

	isPolicy := strings.HasPrefix(path, "/etc/") && !strings.HasSuffix(path, applied.RevisionName)
	if action != "write" || !isPolicy {
		return nil
	}
	if host != c.Liar {
		c.Acts = append(c.Acts, fmt.Sprintf("write %s on %s: %s", path, host, hexDigest.ReplaceAll(text, nil)))
	}

	var root trust.Key
	if path == pinPath && root.UnmarshalText(hexDigest.Find(text)) == nil && root != c.Store.Root {
		c.Store.Pin(root)
		for _, s := range slices.SortedFunc(slices.Values(c.Signed), trust.Compare) {
			_, _ = c.Store.Add(s)
		}
	}
	return nil
}

// visitor is the output of port-forward. It opens one connection to the port that it reads there, and then interrupts.
type visitor struct {
	interrupt func()
}

var forwardedAddress = regexp.MustCompile(`^127\.0\.0\.1:\d+`)

func (v *visitor) Write(line []byte) (int, error) {
	address := string(forwardedAddress.Find(line))
	go func() {
		defer v.interrupt()
		if connection, err := net.Dial("tcp", address); err == nil {
			_, _ = io.Copy(io.Discard, connection)
			connection.Close()
		}
	}()
	return len(line), nil
}

var hexDigest = regexp.MustCompile(`[0-9a-f]{64}`)
