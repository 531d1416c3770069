package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"

	"colloid.net/ipc/operator"
	"colloid.net/runnerd/image/manifest"
)

// answerError is a registry's reply with another status than success.
type answerError struct {
	error
	status int
}

func (e answerError) Unwrap() error { return e.error }

// causeOf classifies the error of a job.
func causeOf(err error) operator.Cause {
	answer, _ := errors.AsType[answerError](err)
	switch {
	case answer.status == http.StatusNotFound:
		return operator.CauseAbsent
	case answer.status == http.StatusUnauthorized || answer.status == http.StatusForbidden:
		return operator.CauseLogin
	case errors.As(err, new(privateAddress)):
		return operator.CausePrivate
	case errors.As(err, new(refusal)):
		return operator.CauseRefused
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return operator.CauseCertificate
	case errors.Is(err, http.ErrSchemeMismatch):
		return operator.CausePlainHTTP
	}
	return operator.CauseUnknown
}

// explainLostDigest returns the error for an image that its registry lacks, although the registry has its tag. Some registries
// delete an image once its tag has moved, which goes unnoticed until a host has to pull it again.
func (f *fetcher) explainLostDigest(ctx context.Context, cause error) error {
	isPinned := f.job.Kind == JobImage && f.job.Digest != manifest.Digest{}
	if !isPinned || causeOf(cause) != operator.CauseAbsent {
		return cause
	}

	current, err := f.digestOfTag(ctx)
	if err != nil || current == f.job.Digest {
		return cause
	}

	// Other hosts see only the beginning of a reason, so the remedy precedes the long digest.
	lost := fmt.Errorf("the registry no longer has sha256:%.12s...; `colloid up -d --pull always` deploys what the tag %s has now, %s; "+
		"if the file pins a digest, write the new digest there", f.job.Digest.Hex(), f.reference.TagStr(), current)
	return refusal{answerError{lost, http.StatusNotFound}}
}
