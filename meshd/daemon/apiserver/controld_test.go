package apiserver

import (
	"context"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

func TestControldCannotUseOperatorCommands(t *testing.T) {
	options := DefaultOptions(t.TempDir()+"/s", func(context.Context, Request) Response { return Response{Status: api.OK} })
	options.ControlUID, options.WriteGroup, options.Log = 54010, 54011, func(string) {}
	s, err := Listen(options)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	who := &unixsock.Credentials{UID: 54010, GID: 54011}
	for code, want := range map[api.Code]bool{
		api.CodeTrust: true, api.CodeControlPublish: true,
		api.CodeGet: false, api.CodeStatement: false, api.CodeRevoke: false, api.CodeEdgeFetch: false,
	} {
		if got := s.execute(who, s.levelOf(who), code, nil); (got.Status == api.OK) != want {
			t.Errorf("command %#x: %+v", code, got)
		}
	}
}
