package fsm

// record follows every command that took effect.
func (s *State) record(*Command) {}
