package blockpb

// DelaysShutdown reports whether a host must stay up for a replica that has this command and the given status. Both may be nil.
//
// A command for a leader is outdated once another replica leads. That replica may depend on this one's vote, even if meshd had
// no longer expected it to take over, so the host waits for meshd's next command.
func (d *Desired) DelaysShutdown(s *Status) bool {
	isForLeader := len(d.GetMembers()) > 0
	return d.GetNeeded() || (isForLeader && s.IsFollowing())
}

// IsFollowing reports whether a replica hears from a leader other than itself.
func (s *Status) IsFollowing() bool { return s.GetHasLeader() && !s.GetLeading() }
