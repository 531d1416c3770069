package apiserver

import (
	"context"
	"slices"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

func TestEdgedUsesOnlyTheIngressCommands(t *testing.T) {
	options := DefaultOptions(t.TempDir()+"/s", func(context.Context, Request) Response { return Response{Status: api.OK} })
	options.EdgeUID, options.WriteGroup, options.Log = 54010, 54011, func(string) {}
	s, err := Listen(options)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	edged := &unixsock.Credentials{UID: 54010, GID: 54011}
	own := []api.Code{api.CodeEdgeSync, api.CodeEdgeFetch, api.CodeEdgeShare}
	for code := range levels {
		isAllowed := s.execute(edged, s.levelOf(edged), code, nil).Status == api.OK
		if code != api.CodeWatch && isAllowed != slices.Contains(own, code) {
			t.Errorf("edged may use command %#x: %v", code, isAllowed)
		}
	}

	for kind := range uint8(255) {
		if s.levelOf(edged).mayOpen(api.StreamOpen{Kind: kind}) {
			t.Errorf("edged may open a stream of kind %d", kind)
		}
	}
}
