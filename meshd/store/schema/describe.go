package schema

import (
	"fmt"
	"strings"

	"colloid.net/internal/workload"
)

// Describe renders the value of a key for an operator. It returns "" if the value has no readable form.
func Describe(name string, value []byte) string {
	if len(value) == 0 {
		return "deleted"
	}
	if describe := FamilyOf([]byte(name)).Describe; describe != nil {
		return describe(name, value)
	}
	return ""
}

func describeWorkload(_ string, value []byte) string {
	spec, err := workload.Decode(value)
	if err != nil {
		return "unreadable: " + err.Error()
	}
	return workload.Summary(spec)
}

func describeHealth(name string, value []byte) string {
	switch _, field, _ := HealthKey(name); field {
	case fieldStatus:
		if s, err := ParseCellStatus(value); err == nil {
			return fmt.Sprintf("%s, incarnation %d, reported by %v", s.MemberState, s.Incarnation, s.Claimants)
		}
	case fieldContact:
		if contact, err := ParseCellContact(value); err == nil {
			return fmt.Sprintf("%s %s %v", contact.Hostname, contact.Software, contact.Candidates)
		}
	case fieldCapacity:
		if capacity, err := ParseCellCapacity(value); err == nil {
			return fmt.Sprintf("cpu %dm, memory %d MiB", capacity.CPUMillicores, capacity.MemoryMiB)
		}
	}

	return ""
}

func describeEndpoint(_ string, value []byte) string {
	endpoint, err := ParseCellEndpoint(value)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%s, %d instances", endpoint.Address, len(endpoint.Instances))
}

func describeDenial(_ string, value []byte) string {
	denial, err := ParseCellDenial(value)
	if err != nil {
		return ""
	}
	return denial.Reason
}

func describeRollout(name string, value []byte) string {
	_, field, _ := SplitRollout(name)
	switch field {
	case RolloutFailed:
		if v, err := ParseRolloutFailure(value); err == nil {
			return "instances " + fmt.Sprintf("%016x", v.Digest) + " failed on cell " + v.Cell.String() + ": " + v.Reason
		}
	case RolloutRevisions:
		digests, err := ParseRevisions(value)
		texts := make([]string, 0, len(digests))
		for _, digest := range digests {
			texts = append(texts, fmt.Sprintf("%016x", digest))
		}
		if err == nil {
			return strings.Join(texts, " ")
		}
	case RolloutMarks:
		marks, err := ParseMarks(value)
		texts := make([]string, 0, len(marks))
		for _, mark := range marks {
			if mark.Outcome.String() != "" {
				texts = append(texts, fmt.Sprintf("%016x", mark.Digest)+"="+mark.Outcome.String())
			}
		}

		if err == nil {
			return strings.Join(texts, " ")
		}
	default:
		// RolloutGood, RolloutLive and previous revisions hold a spec. The other fields have no readable form.
		if spec, err := workload.Decode(value); err == nil {
			return workload.Summary(spec)
		}
	}

	return ""
}
