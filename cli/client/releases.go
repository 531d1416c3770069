package client

import (
	"bytes"
	"errors"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// Releases returns a project's releases, newest first.
func (s *Session) Releases(project string) (releases []api.Release, err error) {
	err = s.CallOptional(api.CodeReleases, []byte(project), &releases)
	return releases, s.Explain(project, err)
}

// CheckRevision keeps a rollback from signing a spec that a member has planted in a release. The revision must have the
// signature of an operator who may still sign it, or pass CheckWasSigned.
func CheckRevision(s *Session, revision api.Revision) error {
	g, err := NewSigner(s, revision.Key)
	if errors.Is(err, ErrNoTrust) {
		// A cell that denies having a root must not get a signature later.
		s.EditedFrom(revision.Key, revision.Spec)
		return nil
	}
	if err != nil {
		return err
	}

	signed, err := trust.Decode(revision.Statement)
	isSame := err == nil && signed.Subject == revision.Key && bytes.Equal(signed.Value, revision.Spec)
	if isSame {
		signed.Epoch = g.Epoch // a new roster does not withdraw the earlier signatures of those who remain in it
		if g.genuineStore().Authorize(signed) == nil {
			return nil
		}
	}

	if err := CheckWasSigned(s, revision.Key, revision.Spec); err != nil {
		return err
	}
	return g.checkOrigin(revision.Key)
}
