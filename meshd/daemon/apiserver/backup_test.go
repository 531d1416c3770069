package apiserver

import (
	"context"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

func TestOnlyTheBackupUnitReadsSecretsAndItChangesNothing(t *testing.T) {
	options := DefaultOptions(t.TempDir()+"/s", func(context.Context, Request) Response { return Response{Status: api.OK} })
	options.BackupUID = 54010
	options.WriteGroup = 54011
	s, err := Listen(options)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	unit := &unixsock.Credentials{UID: 54010, GID: 54011}
	admin := &unixsock.Credentials{UID: 54012, GID: 54011}
	for code := range levels {
		isAllowed := s.execute(unit, s.levelOf(unit), code, nil).Status == api.OK
		isUnits := code == api.CodeBackupSync || code == api.CodeBackupEnvironment
		if isAllowed != isUnits && levels[code] == levelWrite {
			t.Errorf("the unit may use command %#x: %v", code, isAllowed)
		}
		if isUnits && s.execute(admin, s.levelOf(admin), code, nil).Status == api.OK {
			t.Errorf("an admin may use command %#x", code)
		}
	}

	for _, c := range []struct {
		may  level
		kind uint8
		name string
		want bool
	}{
		{levelBackup, api.StreamVolume, api.VolumeStreamRead + "db-0", true},
		{levelBackup, api.StreamVolume, "volume", false},
		{levelBackup, api.StreamExec, api.VolumeStreamRead, false},
		{levelRead, api.StreamBackup, api.BackupList, true},
		{levelRead, api.StreamBackup, api.BackupRead, false},
		{levelRead, api.StreamBackup, api.BackupNow, false},
		{levelRead, api.StreamBackupAccept, "backup", false},
	} {
		if c.may.mayOpen(api.StreamOpen{Kind: c.kind, Name: c.name}) != c.want {
			t.Errorf("want %+v", c)
		}
	}
}
