package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"colloid.net/ipc/api"
)

// policySizeMax limits the policy of a trial, in bytes.
const policySizeMax = 1 << 20

// Try tests the destination of a policy that is not in effect yet, and returns what it has found there. With creates, it first
// creates the repository. It uses nothing of the running unit.
func Try(ctx context.Context, policy io.Reader, creates bool) (api.BackupTrial, error) {
	text, err := io.ReadAll(io.LimitReader(policy, policySizeMax))
	if err != nil {
		return "", fmt.Errorf("read the settings: %w", err)
	}

	r := new(repository)
	r.policy, err = CheckPolicy("settings", text)
	if err != nil {
		return "", err
	}

	r.directory, err = os.MkdirTemp("", "colloid-backup-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(r.directory)

	if creates {
		return api.BackupTrialOpened, r.create(ctx)
	}

	// The command takes a lock, and so also proves that the host may write.
	switch err := r.runWithin(ctx, shortTimeout, nil, "cat", "config"); {
	case errors.Is(err, errNoRepository):
		return api.BackupTrialEmpty, nil
	case errors.Is(err, errWrongPassword):
		return api.BackupTrialWrongPassword, nil
	case err == nil, errors.Is(err, errLocked): // restic reads locks only with the right password
		return api.BackupTrialOpened, nil
	default:
		return "", err
	}
}
