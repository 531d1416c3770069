//go:build !linux

package live

import (
	"context"
	"errors"

	"colloid.net/cli/client"
)

func (request) perform(context.Context, *client.App) (string, error) {
	return "", errors.New("only a Linux host can have live directories")
}
