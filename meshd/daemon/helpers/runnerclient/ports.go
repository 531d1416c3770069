package runnerclient

import (
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/workloads/runstate"
)

func checkPortsOf(id *runnerpb.InstanceID, action runstate.Action) *runnerpb.Command_CheckPorts {
	check := &runnerpb.CheckPorts{Id: id, Serial: action.Serial}
	for _, port := range action.Ports {
		check.Ports = append(check.Ports, uint32(port))
	}
	return &runnerpb.Command_CheckPorts{CheckPorts: check}
}

func (c *Client) takeAnswers(m *runnerpb.PortAnswers) error {
	id, err := idOf(m.GetId())
	if err != nil {
		return err
	}

	var answers []api.PortAnswer
	for _, a := range m.Answers {
		answers = append(answers, api.PortAnswer{Port: uint16(a.GetPort()), Status: int(min(a.GetStatus(), 999))})
	}
	c.orchestrator.HelperAnswered(id, m.Serial, answers)
	return nil
}
