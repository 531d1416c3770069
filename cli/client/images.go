package client

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// AskRunnerd sends a request to the selected cell's runnerd and calls each for every reply.
func AskRunnerd(ctx context.Context, a *App, request operator.Request, file *os.File, each func(operator.Reply)) error {
	err := a.Runnerd(ctx, request, file, each)
	var refused *operator.RefusedError
	var explained *exit.Error
	switch {
	case err == nil || errors.As(err, &explained):
		return err
	case errors.As(err, &refused) && refused.Usage:
		return exit.Errorf(exit.Usage, "%s", refused.Text)
	case errors.As(err, &refused):
		return exit.Errorf(exit.Failed, "%w", refused)
	case errors.Is(err, os.ErrPermission):
		return exit.Errorf(exit.Failed, "%w", err)
	}

	return exit.Errorf(exit.Unreachable, "%w", err)
}

// ImageDigest returns the digest of a workload's image, as registries write it.
func ImageDigest(spec *workload.Spec) string { return fmt.Sprintf("sha256:%x", spec.ImageDigest) }

// ParseDigest is the inverse of ImageDigest.
func ParseDigest(text string) (digest [32]byte, isValid bool) {
	raw, err := hex.DecodeString(strings.TrimPrefix(text, "sha256:"))
	if err != nil || len(raw) != len(digest) {
		return digest, false
	}
	return [32]byte(raw), true
}
