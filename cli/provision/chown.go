package provision

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
)

// chownScript gives root's files at or below the path $1 to the user that a container's root acts as. Docker leaves such
// files behind.
//
// An untrusted project may have chosen the path, and may be running. So the script follows no link, stays on one file system,
// and refuses programs, which root might run later, and hard links, whose other names may be anywhere.
const chownScript = `
PATH=/usr/bin:/bin
parent=$(dirname "$1")
name=./$(basename "$1")
cd -P "$parent"
if [ "$(pwd -P)" != "$parent" ] || [ -L "$name" ]; then
	echo "the path leads through a symbolic link" >&2
	exit 1
fi

unsafe=$(find "$name" -xdev -type f -uid 0 '(' -perm /111 -o -links +1 ')' -print -quit)
if [ -n "$unsafe" ]; then
	echo "$unsafe is a program or a hard link of root; repeat the command without this --chown, and change the owners yourself" >&2
	exit 1
fi

find "$name" -xdev -uid 0 -execdir chown -h 65534 {} +
find "$name" -xdev -gid 0 -execdir chgrp -h 65534 {} +
`

// addChowns makes the change run chownScript for each HOST:PATH, once the operator has confirmed that.
func (c *change) addChowns(ctx context.Context, arguments []string) error {
	for _, argument := range arguments {
		host, rest, _ := strings.Cut(argument, ":/")
		path := "/" + rest
		if !workload.ValidHostPath(path) || hostaccess.PathDanger(path) != "" {
			return exit.Errorf(exit.Usage, "--chown %q: expected HOST:PATH, with a path that is neither a system, home nor hidden directory", argument)
		}

		destinations, err := client.Destinations([]string{host})
		if err != nil {
			return err
		}
		entry := c.file.Host(destinations[0])
		if entry == nil {
			return exit.Errorf(exit.Usage, "%s has no host %s", c.path, host)
		}

		c.risks = append(c.risks, fmt.Sprintf("on %s, root's files in %q will belong to user 65534, so that containers can read and "+
			"change them. This cannot be undone. Continue only if that path has nothing but the project's data", host, path))

		earlier := c.prepare
		c.prepare = func() error {
			if earlier != nil {
				if err := earlier(); err != nil {
					return err
				}
			}

			if err := chownOn(ctx, c.hosts[entry], path); err != nil {
				return exit.Errorf(exit.Failed, "change the owners in %s: %w", argument, err)
			}
			return nil
		}
	}
	return nil
}

func chownOn(ctx context.Context, h *plannedHost, path string) error {
	if h == nil || h.err != nil {
		return errors.New("the host cannot be reached")
	}
	if _, err := h.run(ctx, nil, chownScript, path); err != nil {
		return err
	}

	h.say("changed the owners in %s", path)
	return nil
}
