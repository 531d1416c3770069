package move

import (
	"context"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// checkNetwork fails unless the containers could find each other. Without it, a fault of the host's network would show
// only after Docker has stopped.
func (set *Set) checkNetwork(ctx context.Context, s *client.Session) error {
	err := set.app.Runnerd(ctx, operator.Request{Operation: operator.OperationProbe}, nil, func(operator.Reply) {})
	if err != nil {
		return exit.WithLine(exit.Wrap("test the containers' network", err), "nothing was moved")
	}

	// The probe's name resolves even if no address is left for the services.
	status, err := s.Status()
	if err != nil {
		return err
	}
	for _, alarm := range status.Alarms {
		lacksAddresses := alarm.Code == api.AlarmNetworkNoSubnet || alarm.Code == api.AlarmNetworkNoAddress
		if lacksAddresses && alarm.Reporter == "" {
			return exit.Errorf(exit.Failed, "%s\n  %s\nnothing was moved", alarm.Text, alarm.Hint)
		}
	}
	return nil
}
