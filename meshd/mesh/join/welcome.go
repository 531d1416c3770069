package join

import (
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Values of Welcome.Refused that this package produces. A seed may refuse for other reasons.
const (
	RefusedToken   = "the join token is not valid for this cluster, or no longer: run `colloid cluster token` on a member"
	RefusedTooMany = "too many joins at the moment"
	RefusedVersion = "the other cell uses another version of the protocol: upgrade the older one"
	refusalUnknown = "the other cell refused for a reason this version does not know: upgrade this cell"
)

const (
	refusedTextMax       = 160
	outcomeAccepted      = 1
	outcomeCollided      = 2
	outcomeRefused       = 3
	outcomeAcceptedEmpty = 4
)

// Wire codes of unauthenticated refusals.
const (
	reasonToken   = 2
	reasonTooMany = 3
	reasonVersion = 4
)

var refusals = [...]string{
	reasonToken:   RefusedToken,
	reasonTooMany: RefusedTooMany, reasonVersion: RefusedVersion,
}

// AdmissionMax is the size limit of Welcome.Admission in bytes.
const AdmissionMax = 320

const (
	acceptedHeadSize = seal.KeySize + identity.PublicSize + 1
	welcomeSizeMax   = 1 + acceptedHeadSize + MembersMax*wire.ContactSize + AdmissionMax
)

// Welcome is a seed's answer. Exactly one of Key, Collision, Refused and Pending is set.
type Welcome struct {
	Key       seal.Key           // the cluster's secret
	Founder   identity.PublicKey // where every chain of admissions begins
	Admission []byte             // the joiner's, in AE_STATE form
	Members   []wire.Contact     // the seed, then other members; at most MembersMax
	Empty     bool               // the cluster has no configuration, so its cells can move to another one

	Collision bool       // the joiner's cell ID is revoked or used by another machine
	Refused   string     // one-line reason for the operator
	Pending   *PublicKey // approval is required; continue with NewApprovalJoiner

	// Unauthenticated marks an answer that an on-path attacker could have forged.
	Unauthenticated bool
}

// appendWelcome encodes w. Members beyond MembersMax and those without a usable address are left out; a
// refusal is truncated to 160 bytes of printable ASCII.
func appendWelcome(dst []byte, w Welcome) []byte {
	switch {
	case w.Refused != "":
		text := schema.Printable(w.Refused, refusedTextMax)
		return append(append(dst, outcomeRefused, byte(len(text))), text...)
	case w.Collision:
		return append(dst, outcomeCollided)
	case w.Key.IsZero():
		panic("join: welcome message has no cluster key")
	}

	outcome := byte(outcomeAccepted)
	if w.Empty {
		outcome = outcomeAcceptedEmpty
	}

	dst = append(dst, outcome)
	dst = append(dst, w.Key[:]...)
	dst = append(dst, w.Founder[:]...)
	at := len(dst)

	dst = append(dst, 0)
	for _, member := range w.Members {
		if dst[at] == MembersMax {
			break
		}
		if member.Check(wire.Options{Loopback: true}) == nil {
			dst = wire.AppendContact(dst, member)
			dst[at]++
		}
	}

	return append(dst, w.Admission...)
}

// parseWelcome is the strict inverse of appendWelcome. Loopback members are left out
// unless asked for.
func parseWelcome(raw []byte, loopback bool) (Welcome, error) {
	if len(raw) == 0 {
		return Welcome{}, ErrMalformed
	}

	outcome, raw := raw[0], raw[1:]
	holdsText := len(raw) > 1 && raw[0] <= refusedTextMax && len(raw) == 1+int(raw[0])
	switch {
	case outcome == outcomeCollided && len(raw) == 0:
		return Welcome{Collision: true}, nil
	case outcome == outcomeRefused && holdsText:
		text := string(raw[1:])
		if string(schema.Printable(text, refusedTextMax)) != text {
			return Welcome{}, ErrMalformed
		}
		return Welcome{Refused: text}, nil
	case (outcome == outcomeAccepted || outcome == outcomeAcceptedEmpty) && len(raw) >= acceptedHeadSize:
		return parseAccepted(raw, outcome == outcomeAcceptedEmpty, loopback)
	}

	return Welcome{}, ErrMalformed
}

func parseAccepted(raw []byte, empty, loopback bool) (Welcome, error) {
	w := Welcome{Key: seal.Key(raw), Founder: identity.PublicKey(raw[seal.KeySize:]), Empty: empty}
	count, rest := int(raw[acceptedHeadSize-1]), raw[acceptedHeadSize:]
	end := count * wire.ContactSize
	lengthFits := end <= len(rest) && len(rest) <= end+AdmissionMax
	if w.Key.IsZero() || count > MembersMax || !lengthFits {
		return Welcome{}, ErrMalformed
	}

	contacts := rest[:end]
	w.Admission = append(w.Admission, rest[end:]...)
	w.Members = make([]wire.Contact, 0, count)
	for ; len(contacts) > 0; contacts = contacts[wire.ContactSize:] {
		member, err := wire.ParseContact(contacts[:wire.ContactSize], wire.Options{Loopback: true})
		if err != nil {
			return Welcome{}, ErrMalformed
		}
		if loopback || !member.Address.Addr().IsLoopback() {
			w.Members = append(w.Members, member)
		}
	}

	return w, nil
}
