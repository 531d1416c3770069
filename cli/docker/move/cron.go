package move

import (
	"context"
	"fmt"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/docker/units"
	"colloid.net/cli/exit"
)

// A cron job's script seldom checks its calls of docker, and goes on without one that the link has refused.

// cronStep returns the calls that the link would refuse once some projects have moved. Their arguments may be secret, and stay with root.
var cronStep = client.RootStep[movedlist.List, []string]{
	Name: "read-crontabs",
	Run: func(_ context.Context, _ *client.App, moving movedlist.List) ([]string, error) {
		return refusedCalls(units.CronCalls("/"), moving), nil
	},
}

// refusedCalls returns the file, the line and the flag of each call that the link would refuse.
func refusedCalls(calls []units.Call, moving movedlist.List) (places []string) {
	for _, c := range calls {
		var project *movedlist.Project
		if at := slices.IndexFunc(moving, func(p movedlist.Project) bool { return c.Command != "" && c.Selects(p.Name, p.Directory) }); at >= 0 {
			project = &moving[at]
		}

		if refused := commands.Check(c.Words, moving, project); refused != "" {
			places = with(places, fmt.Sprintf("%s:%d runs docker %s", c.Script, c.Line, refused))
		}
	}
	return places
}

// checkCron refuses a move after which a cron job's call of docker would fail.
func (set *Set) checkCron(ctx context.Context) (refusals []accept.Refusal, _ error) {
	isLinked := set.first().LinkDocker || movedlist.PlanLinks(set.app.Variable).AreInstalled()
	if !isLinked || set.app.Variable(paths.EnvironmentDirectory) != "" { // no job reaches that cell
		return nil, nil
	}

	var moving movedlist.List
	for _, m := range set.members {
		moving = append(moving, m.entry())
	}

	places, err := cronStep.Call(ctx, set.app, moving)
	for _, place := range places {
		refusals = append(refusals, accept.Refusal{
			Kind:   accept.Cron,
			Cause:  place + ", which would fail after the move",
			Remedy: "The cron job would go on without that call. Change the line: the guide \"Keep your docker commands after a move\" has the equivalents.",
		})
	}
	return refusals, exit.Wrap("read the crontabs", err)
}
