//go:build !linux

package live

import (
	"context"
	"errors"

	"colloid.net/cli/client"
)

func (request) perform(context.Context, *client.App) (response, error) {
	return response{}, errors.New("only a Linux host can have live directories")
}
