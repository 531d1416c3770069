package replica

import "colloid.net/volumed/blockd/store"

const (
	verifiedPerRead = 4  // extents
	verifiedPerTick = 96 // extents; about 100 MiB/s
)

// verifier reads the whole image in the background, to find the bad sectors that no workload reads.
type verifier struct {
	active  bool
	again   bool  // another pass follows this one
	cursor  int64 // the next extent to read
	budget  int   // extents that may still be read before the next tick
	reading bool
	found   map[int64]bool // the extents in which the last passes have found bad sectors
}

// restart begins a pass, in place of any that is running.
func (v *verifier) restart() {
	v.active = true
	v.again = false
	v.cursor = 0
	v.found = map[int64]bool{}
}

// request asks for a whole pass because of damage to an extent, unless a pass has found that damage itself.
func (v *verifier) request(extent int64) {
	switch {
	case v.found[extent]:
		delete(v.found, extent)
	case v.active:
		v.again = true
	default:
		v.restart()
	}
}

// Verify checks all of the image in the background, and repairs what is wrong.
func (r *Replica) Verify() {
	r.store.Health.Suspect = true
	r.verifier.restart()
}

// advanceVerifier reads the next extents. It stays only a little ahead of the repairs.
func (r *Replica) advanceVerifier() {
	v := &r.verifier
	if !v.active && r.repairs.isIdle() {
		r.repairs.resuming = false
		r.store.Health.Suspect = len(r.repairs.damaged) > 0
	}

	hasTurn := !r.yields && v.budget > 0
	mustWait := !hasTurn || v.reading || len(r.repairs.queue) > repairsMax
	if !v.active || mustWait || !r.isExact() {
		return
	}

	var readings []*store.Reading
	for range verifiedPerRead {
		extent := r.store.NextAllocated(v.cursor)
		if extent < 0 {
			break
		}
		readings = append(readings, r.store.BeginReadExtent(extent))
		v.cursor = extent + 1
	}

	if len(readings) == 0 {
		v.active = v.again
		v.again = false
		v.cursor = 0
		return
	}

	v.reading = true
	v.budget -= len(readings)
	r.readInBackground(readings, readFromDisk, func() error {
		r.finishVerifying(readings)
		return nil
	})
}

func readFromDisk(reading *store.Reading) {
	reading.Evict()
	reading.Run()
}

func (r *Replica) finishVerifying(readings []*store.Reading) {
	r.verifier.reading = false
	for _, reading := range readings {
		extent := r.inspect(reading)
		if len(extent.Bad) > 0 {
			r.verifier.found[extent.Number] = true
			r.repairs.schedule(extent.Number) // lost sectors get another chance too
		}
	}
}

// readInBackground passes each reading to read, concurrently with the replica. It then finishes them and runs done.
func (r *Replica) readInBackground(readings []*store.Reading, read func(*store.Reading), done func() error) {
	readAll := func() {
		for _, reading := range readings {
			read(reading)
		}
	}

	r.inBackground(readAll, func() error {
		for _, reading := range readings {
			if err := reading.Finish(); err != nil {
				return err
			}
		}
		return done()
	})
}

// inBackground calls work concurrently with the replica, and then runs done.
func (r *Replica) inBackground(work func(), done func() error) {
	run := func() error {
		work()
		return nil
	}
	r.config.Background(run, func(error) { r.run(done) })
}
