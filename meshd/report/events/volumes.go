package events

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

var pauseCauses = map[blockpb.PauseCause]string{
	blockpb.PauseCause_PAUSE_CAUSE_NO_MAJORITY: "a majority of its replicas did not answer in time",
	blockpb.PauseCause_PAUSE_CAUSE_DISK:        "the owner's disk hung or failed",
	blockpb.PauseCause_PAUSE_CAUSE_HOST:        "the owner's host was frozen or overloaded",
	blockpb.PauseCause_PAUSE_CAUSE_RESTART:     "blockd restarted on the owner",
}

// describePause is like describe for the last pause in a report on a synchronous volume, which has the key
// volume.NAME-SLOT.sync.CELL.
func describePause(key string, value []byte) (name string, cell wire.CellID, facts []fact) {
	parts := strings.Split(key, ".")
	if len(parts) != 4 || parts[2] != "sync" {
		return "", 0, nil
	}

	volume := parts[1]
	dash := strings.LastIndexByte(volume, '-')
	id, err := strconv.ParseUint(parts[3], 16, 64)
	report := &blockpb.Report{}
	isValid := dash >= 0 && err == nil && proto.Unmarshal(value, report) == nil
	if !isValid || report.GetStatus().GetPause() == nil {
		return "", 0, nil
	}

	pause := report.Status.Pause
	f := fact{subject: "volume " + volume + " ", text: "paused its workloads", number: pause.Number}
	if pause.Milliseconds > 0 {
		f.text = fmt.Sprintf("resumed after a pause of %v", time.Duration(pause.Milliseconds)*time.Millisecond)
	}

	f.text += ": " + pauseCauses[pause.Cause]
	return volume[:dash], wire.CellID(id), []fact{f}
}
