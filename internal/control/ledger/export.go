package ledger

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
)

// Span describes a chain that has the entries after Start, up to Head.
type Span struct {
	Start Link `json:"start"`
	Head  Link `json:"head"`
}

// Checkpoint is a member's signed claim about the content of the ledger.
type Checkpoint struct {
	Time      int64              `json:"time"` // of the last commit, in Unix milliseconds
	Cluster   trust.ID           `json:"cluster"`
	Epoch     uint64             `json:"epoch"`
	Chains    [2]Span            `json:"chains"`
	Roster    []*trust.Statement `json:"roster"` // leads from the root to Signer
	Member    string             `json:"member"` // Signer's name in the roster
	Signer    trust.Key          `json:"signer"`
	Signature []byte             `json:"signature,omitempty"`
}

// Export returns JSON lines: a checkpoint signed with a member's key, the changes, and the observations.
func (chains Chains) Export(key ed25519.PrivateKey, roster *trust.Store, time int64) ([]byte, error) {
	member, _ := roster.Operator(trust.PublicKey(key))
	c := Checkpoint{Time: time, Cluster: roster.Cluster, Epoch: roster.Epoch, Member: member.Name, Signer: trust.PublicKey(key),
		Roster: slices.DeleteFunc(roster.Statements(), func(s *trust.Statement) bool { return !s.NeedsRoot() })}
	for i, chain := range chains {
		c.Chains[i] = Span{chain.Start, chain.Head()}
	}

	text, err := message("checkpoint", c)
	c.Signature = ed25519.Sign(key, text)
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)

	err = errors.Join(err, encoder.Encode(c))
	for _, chain := range chains {
		for _, e := range chain.Entries {
			_ = encoder.Encode(e) // has only strings and integers
		}
	}

	return out.Bytes(), err
}

// ParseCheckpoint decodes the first line of an export without verifying it.
func ParseCheckpoint(export []byte) (*Checkpoint, error) {
	line, _, _ := bytes.Cut(export, []byte{'\n'})
	c := new(Checkpoint)
	if canonjson.Unmarshal(line, c) != nil || slices.Contains(c.Roster, nil) {
		return nil, errors.New("the first line is not a ledger checkpoint")
	}
	return c, nil
}

func (c Checkpoint) verify(root trust.Key) error {
	roster := trust.Store{Root: root}
	for _, s := range c.Roster {
		if s.Verify() == nil {
			_, _ = roster.Add(s) // refuses the statements of earlier roots
		}
	}

	member, _ := roster.Operator(c.Signer)
	signature := c.Signature
	c.Signature = nil
	switch text, err := message("checkpoint", c); {
	case err != nil || !ed25519.Verify(c.Signer[:], text, signature):
		return errors.New("the checkpoint's signature is invalid")
	case member.Role != trust.RoleControl || member.Name != c.Member || roster.Epoch != c.Epoch || roster.Cluster != c.Cluster:
		return fmt.Errorf("root key %.16s has not certified the checkpoint's signer as a control plane member; "+
			"an export from before a root rotation needs the earlier key", root)
	case c.Chains[Changes].Start != Link{}:
		return errors.New("change 1 is missing")
	}

	return nil
}

// Verify checks an export against the public key of the root or of one of its predecessors. Unless earlier is nil, the
// export must also continue that checkpoint, which the caller trusts. The error names the first broken entry.
func Verify(export []byte, root trust.Key, earlier *Checkpoint) (*Checkpoint, error) {
	c, err := ParseCheckpoint(export)
	if err == nil {
		err = c.verify(root)
	}
	if err != nil {
		return nil, err
	}

	if earlier == nil {
		earlier = c
	} else if c.Cluster != earlier.Cluster || c.Epoch < earlier.Epoch {
		return nil, errors.New("the export is from another cluster or an older roster than the earlier checkpoint")
	}

	_, rest, _ := bytes.Cut(export, []byte{'\n'})
	for i, span := range c.Chains {
		rest, err = span.verify(rest, earlier.Chains[i].Head)
		if err != nil {
			return nil, fmt.Errorf("%s %w", Names[i], err)
		}
	}

	if len(bytes.TrimSpace(rest)) > 0 {
		return nil, fmt.Errorf("observation %d is not covered by the checkpoint", c.Chains[Observations].Head.Number+1)
	}

	return c, nil
}

// verify consumes the lines of one chain. Its errors begin with an entry's number.
func (s Span) verify(lines []byte, earlier Link) (rest []byte, err error) {
	head, continues := s.Start, earlier == s.Start || earlier.Number < s.Start.Number
	for head.Number < s.Head.Number {
		var e Entry
		line, rest, _ := bytes.Cut(lines, []byte{'\n'})
		if canonjson.Unmarshal(line, &e) != nil || e.Link != e.after(head) {
			return nil, fmt.Errorf("%d is altered or missing", head.Number+1)
		}
		head, lines, continues = e.Link, rest, continues || e.Link == earlier
	}

	if head != s.Head {
		return nil, fmt.Errorf("%d or an earlier one was rewritten", head.Number)
	} else if !continues {
		return nil, fmt.Errorf("%d of the earlier checkpoint is missing: the ledger was rewritten, or restored from "+
			"an older backup", earlier.Number)
	}

	return lines, nil
}
