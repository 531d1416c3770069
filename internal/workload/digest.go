package workload

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
)

// Digest returns the first 8 bytes of the SHA-256 of the canonical encoding, as a big-endian number.
func (s *Spec) Digest() uint64 {
	sum := sha256.Sum256(appendSpec(make([]byte, 0, splitSize), s))
	return binary.BigEndian.Uint64(sum[:])
}

// InstanceDigest is like Digest but ignores the fields that only affect replica count and placement, and an edit.
// Instances are replaced when it changes, so scaling or reprioritising a workload restarts nothing.
func (s *Spec) InstanceDigest() uint64 {
	instance := *s
	instance.dropEdit()
	instance.Replicas = 0
	instance.Stop, instance.Grace = Stop{}, 0
	instance.Marks = Marks{}
	instance.HasImplicitVolumes = false
	instance.clearReplication()
	instance.Priority = 0
	instance.ProjectSpelling, instance.Spellings = "", nil
	if len(s.HostMounts) == 0 { // otherwise the project decides what the instance may mount
		instance.Project = ""
	}

	instance.EveryCell, instance.Schedule, instance.DependsOn = false, "", nil
	instance.TimeZone = ""
	instance.Constraints, instance.Avoid = nil, nil
	instance.Networks, instance.Aliases = nil, nil // enforced outside the container
	instance.Ingress = nil
	instance.Direct = false
	instance.Update = Update{}
	return instance.Digest()
}

// EnvironmentDigest returns the value of Spec.EnvironmentDigest for a workload name and an encoded environment. The
// key keeps readers of the spec from testing guesses of the secrets.
func EnvironmentDigest(key []byte, name string, encoded []byte) [32]byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(append([]byte(name), 0))
	mac.Write(encoded)
	return [32]byte(mac.Sum(nil))
}
