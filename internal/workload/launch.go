package workload

import "math"

// RegisterSizeMax bounds the part of an encoded spec that is stored in the workload's register, in bytes.
const RegisterSizeMax = 16 << 10

// splitSize is the size up to which a spec stays whole. Such a register travels in one datagram.
const splitSize = 512

// Split moves the settings that only matter for starting an instance out of a large spec: command, arguments, variables,
// health command and container options. They travel as Environment.Launch, and [Join] restores them. If the spec is
// small, head is a copy of it and launch is nil.
func Split(s *Spec) (head *Spec, launch []byte) {
	head = new(*s)

	// Apply adds these later. A file must be split like the text of the spec that it has become.
	written := *s
	written.ImageVolumes = nil
	written.State = State{}
	written.Edit = Edit{}

	// An earlier edition left these out, and its services must be split as they were.
	written.RestartLimit = 0
	written.DiscardsOutput = false
	written.Journal = Journal{}
	if pinnedSize(&written) <= splitSize {
		return head, nil
	}

	var moved Spec
	if s.Health.Kind == HealthExec {
		moved.Health = Health{Kind: HealthExec, Command: []string{"..."}} // keeps head valid
	}

	swapLaunch(head, &moved)
	head.Container.DNS = moved.Container.DNS         // meshd forwards the container's queries
	head.Container.Devices = moved.Container.Devices // and places it where they are
	return head, appendSpec(nil, &moved)
}

// Join reverses Split and validates the result. The launch settings may come from an untrusted source.
func Join(head *Spec, launch []byte) (*Spec, error) {
	if len(launch) == 0 {
		return head, nil
	}

	moved, err := decodeUnchecked(launch)
	if err != nil {
		return nil, err
	}

	s := new(*head)
	swapLaunch(s, moved)
	s.Container.Devices = head.Container.Devices // an operator's rights are checked against the head alone
	if err := s.Validate(); err != nil {
		return nil, err
	}

	return s, nil
}

func swapLaunch(a, b *Spec) {
	a.Command, b.Command = b.Command, a.Command
	a.Arguments, b.Arguments = b.Arguments, a.Arguments
	a.Environment, b.Environment = b.Environment, a.Environment
	a.Container, b.Container = b.Container, a.Container
	a.Health.Command, b.Health.Command = b.Health.Command, a.Health.Command
}

// pinnedSize returns the encoded size of a spec once apply has added its digests and architecture.
func pinnedSize(s *Spec) int {
	pinned := *s
	pinned.ImageDigest[0], pinned.EnvironmentDigest[0], pinned.Architecture = 1, 1, "amd64"
	pinned.Generation = 0xff // leaves room for `colloid restart`
	if s.DockerCompatible {
		pinned.Incarnation = math.MaxUint16
		pinned.Recreation = math.MaxUint8
	}

	return EncodedSize(&pinned)
}
