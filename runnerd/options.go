package runnerd

import (
	"time"

	"colloid.net/internal/background"
	"colloid.net/internal/helper"
	"colloid.net/internal/safepath"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/cgroup"
)

// Options configures a Supervisor.
type Options struct {
	// Process is the helper process. If it is nil, Open makes one from Directory and PolicyFile.
	Process     *helper.Process
	Directory   string // state: instances, audit log
	PolicyFile  string
	TrustPolicy string          // pins the root key; need not exist
	Owners      safepath.Users  // who may own the policy and the binaries; nil = safepath.Own()
	Groups      *cgroup.Manager // nil = no cgroups
	// Credentials is the path of the optional registry credentials file.
	Credentials string
	// Network provides container networking. If nil, containers have only loopback.
	Network oci.Network
	// Images replaces the image store of Directory, for tests.
	Images        oci.Images
	Software      string   // for Hello
	Timing        Timing   // zero = the constants below
	Worker        string   // the binary of Wasm workers, "" = this one; it must be static
	ImagesCommand []string // command for the image subprocesses; nil = this binary
}

// Timing lets tests shorten fixed intervals. Zero fields select the defaults.
type Timing struct {
	BackoffFirst       time.Duration // default 1 s
	BackoffMax         time.Duration // default 1 min
	BackoffReset       time.Duration // 10 min of uptime resets the backoff
	PolicyCheck        time.Duration // default 5 s
	Liveness           time.Duration // 60 s of a failing health check restart an instance
	PrefetchBoostAfter time.Duration // 30 s at the lowest priority before a prefetch is raised
	AlarmAfter         time.Duration // 10 s of a failing clean-up raise an alarm
	DenyAfter          time.Duration // after 1 min, a stuck disk or clean-up denies the starts that wait for it
}

const (
	backoffFirst = time.Second
	backoffMax   = time.Minute // as under Docker
	backoffReset = 10 * time.Minute
	policyCheck  = 5 * time.Second
	liveness     = time.Minute
	aheadLeast   = 30 * time.Second

	// dockerBackoffReset is the uptime after which Docker restarts a container without a growing delay.
	dockerBackoffReset = 10 * time.Second

	// The backoff grows by 5/2, so a crash loop reaches the longest delay after about a minute.
	backoffNumerator   = 5
	backoffDenominator = 2

	// The default and maximum time between SIGTERM and SIGKILL.
	graceDefault = 10 * time.Second
	graceMax     = time.Hour

	launchesAtOnce   = 2
	launchInterval   = 100 * time.Millisecond
	launchBurst      = 32
	deniedMax        = 256
	goneMax          = 1024
	protocolVersion  = 1
	scratchMode      = 0o700
	instancesDirName = "instances"
	trashDirName     = "trash"
)

func (o *Options) complete() {
	if o.Owners == nil {
		o.Owners = safepath.Own()
	}
	o.Timing.complete()
}

func (t *Timing) complete() {
	set := func(d *time.Duration, value time.Duration) {
		if *d == 0 {
			*d = value
		}
	}

	set(&t.BackoffFirst, backoffFirst)
	set(&t.BackoffMax, backoffMax)
	set(&t.BackoffReset, backoffReset)
	set(&t.PolicyCheck, policyCheck)
	set(&t.Liveness, liveness)
	set(&t.PrefetchBoostAfter, aheadLeast)
	set(&t.AlarmAfter, background.AlarmAfter)
	set(&t.DenyAfter, time.Minute)
}
