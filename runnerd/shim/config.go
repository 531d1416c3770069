package shim

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"

	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

// Config configures a shim. It is sent through a pipe, to keep the workload's arguments and environment off the shim's
// command line.
type Config struct {
	Directory string // the instance's directory
	Watch     bool   // only watch the process Root
	Root      procfs.Process
	Session   int // the workload's session ID, for cleanup

	Cgroup      cgroup.Group
	Identity    bool // change to UID and GID
	UID, GID    uint32
	Arguments   []string // argv, the path included
	Environment []string
	LogRate     int
	// DiscardsOutput leaves the log empty, and sends nothing to Journal.
	DiscardsOutput bool
	// Journal, if not empty, copies the output to journald. It lists the fields of each entry, as NAME=value.
	Journal []string
	// Nice is the workload's nice value, from 0 to 19.
	Nice int
	// OOMScore is the workload's oom_score_adj, from 1 to OOMScoreMax. With 0 it inherits that of runnerd.
	OOMScore int
	// Sandbox configures isolation. It is nil for a host process.
	Sandbox *sandbox.Config
	// Extra are files that the workload inherits as descriptors ExtraFirst, ExtraFirst+1, ...; the caller
	// closes its own copies after Launch.
	Extra []*os.File
	extra int // number of Extra files
	// Standard, if set, holds the workload's standard input, output and error, which then bypass the log. They travel
	// behind Extra, and the caller closes its own copies after Launch.
	Standard []*os.File
	attached bool // the last three extra files are Standard
	// binary is set if the executable is passed as a verified descriptor. Otherwise the sandbox looks up argv[0].
	binary bool
	// nested marks the stage that a monitor starts inside its namespaces.
	nested bool
}

// configVersion must change whenever an older shim could misread the configuration. Otherwise a partly upgraded host
// might run an image unsandboxed.
const configVersion = "7"

func (c *Config) hasFiles() bool { return c.Sandbox != nil && len(c.Sandbox.Files) > 0 }

func (c *Config) record() record.Record {
	r := record.Record{}
	r.Set("version", configVersion)
	r.Set("directory", c.Directory)
	r.Set("watch", strconv.FormatBool(c.Watch))
	r.SetInt("pid", int64(c.Root.PID))
	r.SetUint("ticks", c.Root.StartTicks)
	r.SetInt("session", int64(c.Session))
	r["cgroup"] = c.Cgroup
	r.Set("identity", strconv.FormatBool(c.Identity))
	r.SetUint("uid", uint64(c.UID))
	r.SetUint("gid", uint64(c.GID))
	r["argument"] = c.Arguments
	r["variable"] = c.Environment
	r.SetInt("log_rate", int64(c.LogRate))
	r.SetInt("nice", int64(c.Nice))
	r.Set("binary", strconv.FormatBool(c.binary))
	r.Set("nested", strconv.FormatBool(c.nested))
	r.SetInt("extra", int64(c.extra))
	r.Set("attached", strconv.FormatBool(c.attached))
	if len(c.Journal) > 0 {
		r["journal"] = c.Journal
	}

	if c.DiscardsOutput {
		r.Set("discards_output", "true")
	}
	if c.OOMScore != 0 {
		r.SetInt("oom_score", int64(c.OOMScore))
	}
	if c.Sandbox != nil {
		r.Set("sandbox", string(c.Sandbox.Record().Encode()))
	}

	return r
}

// NiceMax is the lowest priority of a process.
const NiceMax = 19

// OOMScoreMax marks the processes that the kernel kills first; see proc_pid_oom_score_adj(5).
const OOMScoreMax = 1000

var errForm = errors.New("shim: configuration has invalid values")

var errConfig = errors.New("shim: configuration lacks the directory or the arguments")

func parseConfig(r record.Record) (*Config, error) {
	if version := r.Get("version"); version != configVersion {
		return nil, fmt.Errorf("shim: configuration has version %.20q, expected %s: runnerd and runnerd-shim must be "+
			"the same release",
			version, configVersion)
	}

	c := &Config{
		Directory:   r.Get("directory"),
		Watch:       r.Get("watch") == "true",
		Root:        procfs.Process{PID: int(r.Int("pid")), StartTicks: r.Uint("ticks")},
		Session:     int(r.Int("session")),
		Cgroup:      r["cgroup"],
		Identity:    r.Get("identity") == "true",
		UID:         uint32(r.Uint("uid")),
		GID:         uint32(r.Uint("gid")),
		Arguments:   r["argument"],
		Environment: r["variable"],
		LogRate:     int(r.Int("log_rate")),
		Journal:     r["journal"],
		Nice:        int(r.Int("nice")),
		OOMScore:    int(r.Int("oom_score")),
		binary:      r.Get("binary") == "true",
		nested:      r.Get("nested") == "true",
		extra:       int(r.Int("extra")),
		attached:    r.Get("attached") == "true",
	}
	c.DiscardsOutput = r.Get("discards_output") == "true"
	if text := r.Get("sandbox"); text != "" {
		inner, err := record.Parse([]byte(text))
		if err != nil {
			return nil, err
		}
		c.Sandbox, err = sandbox.ParseRecord(inner)
		if err != nil {
			return nil, err
		}
	}

	// Re-encoding detects out-of-range numbers, garbage and unknown fields.
	if !bytes.Equal(c.record().Encode(), r.Encode()) {
		return nil, errForm
	}

	validExtra := 0 <= c.extra && c.extra <= extraMax
	lacksStreams := c.attached && c.extra < standardCount
	validNice := 0 <= c.Nice && c.Nice <= NiceMax
	if !validExtra || lacksStreams || !validNice {
		return nil, errConfig
	}
	if c.OOMScore < 0 || c.OOMScore > OOMScoreMax {
		return nil, errForm
	}

	lacksCommand := !c.Watch && len(c.Arguments) == 0
	if c.Directory == "" || lacksCommand {
		return nil, errConfig
	}

	return c, nil
}
