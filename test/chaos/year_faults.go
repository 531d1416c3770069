package chaos

import (
	"time"

	"colloid.net/test/cluster"
)

// A hostFault strikes a host, and returns when it is repaired. It may run on any goroutine.
type hostFault func() error

// A faultKind makes the random choices for a fault.
type faultKind func(y *year, h *cluster.Host) hostFault

var faultKinds = []faultKind{(*year).hiccup, (*year).reboot, (*year).powerCut, (*year).fullDisk}

// alone returns an event that consists of one fault.
func alone(kind faultKind) func(*year) {
	return func(y *year) {
		h, _ := y.victim()
		strike := kind(y, h)
		y.must(strike())
	}
}

// during returns an event in which any fault strikes during the first command of one of the tasks.
func during(tasks ...func(*year)) func(*year) {
	return func(y *year) {
		// There are too many combinations for each to have a row in the table.
		label := y.label
		defer func() { y.label = label }()

		h, _ := y.victim()
		kind := faultKinds[y.random.IntN(len(faultKinds))]
		y.pending = kind(y, h)

		task := tasks[y.random.IntN(len(tasks))]
		task(y)
	}
}

// accomplish runs a command that must succeed. If a fault strikes meanwhile, the command may fail, as long as it says
// so. The operator then repeats it after the repair.
func (y *year) accomplish(command func() error) {
	strike := y.pending
	if strike == nil {
		y.must(command())
		return
	}

	y.pending = nil
	repaired := make(chan error, 1)
	timer := time.AfterFunc(y.seconds(0, 10), func() { repaired <- strike() })
	defer timer.Stop()

	err := command()
	y.must(<-repaired)
	if err != nil {
		y.await(command)
	}
}

// lasting returns a fault that is repaired after some time.
func (y *year) lasting(length time.Duration, cause, repair func() error) hostFault {
	return func() error {
		if err := cause(); err != nil {
			return err
		}

		select {
		case <-y.ctx.Done():
			return y.ctx.Err()
		case <-time.After(length):
			return repair()
		}
	}
}

func (y *year) hiccup(h *cluster.Host) hostFault {
	length := y.seconds(1, 6)
	what, interrupt := "loses its network", h.Disconnect
	if y.random.IntN(2) == 0 {
		what, interrupt = "is suspended", h.Pause
	}

	cause := func() error {
		y.note("%s %s for %v", h.Name, what, length)
		return interrupt()
	}
	return y.lasting(length, cause, h.Resume)
}

func (y *year) reboot(h *cluster.Host) hostFault {
	return func() error {
		y.note("%s reboots", h.Name)
		y.clients.excuseEdge(h)
		defer y.note("%s is up", h.Name)
		defer y.noteBoot()
		return h.Reboot(y.ctx)
	}
}

func (y *year) powerCut(h *cluster.Host) hostFault {
	cut := func() error { return y.powerOff(h) }
	restore := func() error { return y.powerOn(h) }
	return y.lasting(y.seconds(5, 60), cut, restore)
}

func (y *year) powerOff(h *cluster.Host) error {
	y.note("%s loses power", h.Name)
	y.clients.excuseEdge(h)
	return h.PowerOff()
}

func (y *year) powerOn(h *cluster.Host) error {
	y.note("%s has power again", h.Name)
	defer y.noteBoot()
	return h.PowerOn(y.ctx)
}

// noteBoot excuses the downtime so far if the cluster has no other host.
func (y *year) noteBoot() {
	if len(y.hosts) == 1 {
		y.judge.Booted(time.Now())
	}
}

// fullDisk lets something other than Colloid take all free space, for longer than writes wait and a new mount would.
func (y *year) fullDisk(h *cluster.Host) hostFault {
	fill := func() error {
		y.note("the disk of %s fills up", h.Name)

		// fallocate keeps what it got before it failed. It writes nothing, so the disk's file does not grow.
		_, err := h.Run(y.ctx, "! fallocate --length 1T /var/ballast")
		return err
	}

	free := func() error {
		y.note("the disk of %s has space again", h.Name)
		_, err := h.Run(y.ctx, "rm /var/ballast")
		return err
	}

	return y.lasting(3*time.Minute, fill, free)
}
