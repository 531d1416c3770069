package runnerd

// AwaitStarts waits for the shims that a closed supervisor was starting, and lets it start no more. Close does not, because
// the daemon exits next. Call it once.
func (s *Supervisor) AwaitStarts() {
	for range cap(s.launch) {
		s.launch <- struct{}{}
	}
}
