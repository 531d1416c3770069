package workload

import (
	"math"
	"slices"
	"strconv"
)

// RegisterSizeMax bounds the part of an encoded spec that is stored in the workload's register, in bytes.
const RegisterSizeMax = 512

// imageVolumesSize is the space that Split leaves for Spec.ImageVolumes, which apply adds later.
const imageVolumesSize = 64

// Split moves the settings that only matter for starting an instance out of a spec that does not fit its register:
// command, arguments, variables, health command, container options and, if that is not enough, mount paths. They travel as Environment.Launch, and [Join]
// restores them. If the spec fits, head is a copy of it and launch is nil.
func Split(s *Spec) (head *Spec, launch []byte) {
	head = new(*s)
	limit := RegisterSizeMax
	if s.KeepsFiles() && len(s.ImageVolumes) == 0 {
		limit -= imageVolumesSize
	}
	if pinnedSize(s) <= limit {
		return head, nil
	}

	var moved Spec
	if s.Health.Kind == HealthExec {
		moved.Health = Health{Kind: HealthExec, Command: []string{"..."}} // keeps head valid
	}

	swapLaunch(head, &moved)
	head.Container.DNS = moved.Container.DNS         // meshd forwards the container's queries
	head.Container.Devices = moved.Container.Devices // and places it where they are
	if registerSize(head) > limit {
		// Placement needs the names of the volumes, but not where they are mounted.
		head.Volumes = slices.Clone(head.Volumes)
		for i := range head.Volumes {
			moved.Volumes = append(moved.Volumes, Volume{MountPath: head.Volumes[i].MountPath})
			head.Volumes[i].MountPath = "/" + strconv.Itoa(i)
		}
	}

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
	s.Volumes = slices.Clone(s.Volumes)
	for i := range min(len(s.Volumes), len(moved.Volumes)) {
		s.Volumes[i].MountPath = moved.Volumes[i].MountPath
	}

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
	}

	return EncodedSize(&pinned)
}

// pinsSize is the space that a packed spec leaves for what apply, restart and stop add to it.
const pinsSize = 2*(2+32) + 32

// registerSize is like pinnedSize, but takes packing into account.
func registerSize(s *Spec) int {
	size := pinnedSize(s)
	if size <= RegisterSizeMax || size > unpackedMax {
		return size
	}

	bare := *s
	bare.ImageDigest = [32]byte{}
	bare.EnvironmentDigest = [32]byte{}
	bare.Architecture = ""
	bare.Generation = 0
	bare.Incarnation = 0
	bare.Replicas = 1
	bare.StoppedReplicas = 0
	return min(size, len(pack(appendSpec(nil, &bare)))+pinsSize)
}
