package daemon

import (
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
)

// A request that needs a helper which is starting is refused as temporary, and its sender repeats it. So no handler has to
// tell a helper that will be back in a moment from one that is missing, and none answers from an incomplete listing.

// helpersOfCommand lists the helpers that an API command needs.
var helpersOfCommand = map[api.Code][]string{
	api.CodeVolume:      {snapshot.HelperName, synchronous.HelperName},
	api.CodeAwaitRunner: {runnerclient.Name},
	api.CodeVIPs:        {"gwd", "bpfd"},
}

// helpersOfStream lists the helpers that an incoming stream needs.
var helpersOfStream = map[wire.StreamType][]string{
	wire.StreamLogs:    {runnerclient.Name},
	wire.StreamExec:    {runnerclient.Name},
	wire.StreamMetrics: {runnerclient.Name},
	wire.StreamCopy:    {runnerclient.Name},
	wire.StreamBlob:    {runnerclient.Name},
	wire.StreamVolume:  {snapshot.HelperName, synchronous.HelperName},
}

// startingHelper returns the first of the named helpers that is starting, or "".
func (d *Daemon) startingHelper(names []string) string {
	for _, name := range names {
		link := d.links[name]
		isExpected := link.HasConnected() || slices.Contains(d.options.Helpers, name)
		if isExpected && link.IsStarting(api.HelperWait) {
			return name
		}
	}
	return ""
}

// refuseWhileStarting returns the refusal of a command whose helper is starting. It must run on the reactor's goroutine.
func (d *Daemon) refuseWhileStarting(code api.Code) (refusal cell.Response, isRefused bool) {
	name := d.startingHelper(helpersOfCommand[code])
	if name == "" {
		return refusal, false
	}
	return controller.Failure(api.ErrorAgain, name+" is starting"), true
}

// Serve registers a stream handler; see [cell.Cell.Serve]. It must be called before Run.
func (d *Daemon) Serve(kind wire.StreamType, service func(s *stream.Stream)) {
	d.cell.Serve(kind, func(s *stream.Stream) {
		if d.startingHelper(helpersOfStream[kind]) != "" {
			s.Reject(stream.ReasonSyncing)
			return
		}
		service(s)
	})
}
