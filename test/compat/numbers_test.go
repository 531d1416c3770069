package compat_test

import (
	"strconv"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/compat"
	"colloid.net/volumed/holder"
)

// These numbers select the meaning of a message. A constant may be renamed, but its row keeps the name.
func TestCompatibilityOfNumbers(t *testing.T) {
	rows := map[string]string{}
	for name, number := range map[string]int{
		"wire.TypePing":             int(wire.TypePing),
		"wire.TypePong":             int(wire.TypePong),
		"wire.TypeFindNode":         int(wire.TypeFindNode),
		"wire.TypeNodes":            int(wire.TypeNodes),
		"wire.TypeDelta":            int(wire.TypeDelta),
		"wire.TypeDeltaAck":         int(wire.TypeDeltaAck),
		"wire.TypeAEBegin":          int(wire.TypeAEBegin),
		"wire.TypeAEState":          int(wire.TypeAEState),
		"wire.TypeAEEnd":            int(wire.TypeAEEnd),
		"wire.TypePingReq":          int(wire.TypePingReq),
		"wire.TypePingReqAck":       int(wire.TypePingReqAck),
		"wire.TypeLeave":            int(wire.TypeLeave),
		"wire.TypePunchReq":         int(wire.TypePunchReq),
		"wire.TypePunchSyn":         int(wire.TypePunchSyn),
		"wire.TypePunchKeep":        int(wire.TypePunchKeep),
		"wire.TypeStreamOpen":       int(wire.TypeStreamOpen),
		"wire.TypeStreamData":       int(wire.TypeStreamData),
		"wire.TypeStreamClose":      int(wire.TypeStreamClose),
		"wire.TypeStreamAck":        int(wire.TypeStreamAck),
		"wire.TypeRelayOffer":       int(wire.TypeRelayOffer),
		"wire.TypeAEMerkleReq":      int(wire.TypeAEMerkleReq),
		"wire.TypeAEMerkleResp":     int(wire.TypeAEMerkleResp),
		"wire.TypeAEVector":         int(wire.TypeAEVector),
		"wire.TypeSegment":          int(wire.TypeSegment),
		"wire.TypeBriefing":         int(wire.TypeBriefing),
		"wire.TypeBriefingAck":      int(wire.TypeBriefingAck),
		"wire.TypeVolumeRequest":    int(wire.TypeVolumeRequest),
		"wire.TypeVolumeChunk":      int(wire.TypeVolumeChunk),
		"wire.TypeVolumeDone":       int(wire.TypeVolumeDone),
		"wire.TypeVolume":           int(wire.TypeVolume),
		"wire.TypeSyncVolume":       int(wire.TypeSyncVolume),
		"wire.TypeGatewayClaim":     int(wire.TypeGatewayClaim),
		"wire.TypeGatewayQuery":     int(wire.TypeGatewayQuery),
		"wire.TypeGatewayAnswer":    int(wire.TypeGatewayAnswer),
		"wire.TypeJoin":             int(wire.TypeJoin),
		"wire.TypeJoinReply":        int(wire.TypeJoinReply),
		"wire.TypeInitiation":       int(wire.TypeInitiation),
		"wire.TypeResponse":         int(wire.TypeResponse),
		"wire.TypeCookie":           int(wire.TypeCookie),
		"wire.TypeNoSession":        int(wire.TypeNoSession),
		"wire.TypeIdentify":         int(wire.TypeIdentify),
		"wire.TypeDialBack":         int(wire.TypeDialBack),
		"api.CodeBackupSync":        int(api.CodeBackupSync),
		"api.CodeBackupEnvironment": int(api.CodeBackupEnvironment),
		"api.CodeControlDial":       int(api.CodeControlDial),
		"api.CodeControlOffer":      int(api.CodeControlOffer),
		"api.CodeControlPublish":    int(api.CodeControlPublish),
		"api.CodeEvents":            int(api.CodeEvents),
		"api.CodeHello":             int(api.CodeHello),
		"api.CodeStatus":            int(api.CodeStatus),
		"api.CodeGet":               int(api.CodeGet),
		"api.CodeSet":               int(api.CodeSet),
		"api.CodeDelete":            int(api.CodeDelete),
		"api.CodeResolve":           int(api.CodeResolve),
		"api.CodeList":              int(api.CodeList),
		"api.CodeConnect":           int(api.CodeConnect),
		"api.CodeLeave":             int(api.CodeLeave),
		"api.CodeForget":            int(api.CodeForget),
		"api.CodePeers":             int(api.CodePeers),
		"api.CodeValidate":          int(api.CodeValidate),
		"api.CodeExplain":           int(api.CodeExplain),
		"api.CodeRevoke":            int(api.CodeRevoke),
		"api.CodeAdmission":         int(api.CodeAdmission),
		"api.CodeStreamOpen":        int(api.CodeStreamOpen),
		"api.CodeStreamData":        int(api.CodeStreamData),
		"api.CodeStreamClose":       int(api.CodeStreamClose),
		"api.CodeWasmInvoke":        int(api.CodeWasmInvoke),
		"api.CodeDrain":             int(api.CodeDrain),
		"api.CodeEnvironment":       int(api.CodeEnvironment),
		"api.CodeAcceptLoss":        int(api.CodeAcceptLoss),
		"api.CodeRebalance":         int(api.CodeRebalance),
		"api.CodeEdgeSync":          int(api.CodeEdgeSync),
		"api.CodeEdgeFetch":         int(api.CodeEdgeFetch),
		"api.CodeEdgeShare":         int(api.CodeEdgeShare),
		"api.CodeRenew":             int(api.CodeRenew),
		"api.CodeLabel":             int(api.CodeLabel),
		"api.CodeNotify":            int(api.CodeNotify),
		"api.CodeTrust":             int(api.CodeTrust),
		"api.CodeStatement":         int(api.CodeStatement),
		"api.CodeSignedWrite":       int(api.CodeSignedWrite),
		"api.CodeVIPs":              int(api.CodeVIPs),
		"api.CodeVolume":            int(api.CodeVolume),
		"api.CodeWatch":             int(api.CodeWatch),
		"api.CodeAccess":            int(api.CodeAccess),
		"holder.Wait":               int(holder.Wait),
		"holder.Format":             int(holder.Format),
		"holder.Mount":              int(holder.Mount),
		"holder.Unmount":            int(holder.Unmount),
		"holder.Abort":              int(holder.Abort),
		"holder.MemorySize":         int(holder.MemorySize),
	} {
		rows[name] = strconv.Itoa(number)
	}

	compat.Table(t, "numbers", rows)
}
