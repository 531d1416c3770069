package network

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// IngressCommand returns `colloid network ingress`.
func IngressCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "ingress",
		Short: "List HTTP routes, their endpoints and certificates",
		Long: `An edge is a host that accepts HTTP requests for your sites. This command lists the edges, and each route as each
edge sees it: the states of its endpoints, the expiry of its certificate, and the CA's last error. An endpoint is
unknown, pending, routing, draining, finishing, withdrawn or ejected. The routes *:80 and *:443 lead to your own
proxy, which gets the host names that have no other route.`,
		Example: "  colloid network ingress",
		Args:    cobra.NoArgs,
		RunE: withIngress(a, func(_ *client.Session, status *api.Status) error {
			if format == client.FormatJSON {
				return a.PrintJSON(status.Ingress)
			}
			return printIngress(a.Output, status)
		}),
	}

	format.Register(command, &api.Ingress{})
	command.AddCommand(ingressRenewCommand(a), &cobra.Command{
		Use:         "ca",
		Short:       "Print the certificate of the cluster's local CA",
		Long:        "Prints the certificate that clients must trust for routes with tls=local, in PEM format.",
		Example:     "  colloid network ingress ca > colloid-ca.crt",
		Args:        cobra.NoArgs,
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: withIngress(a, func(_ *client.Session, status *api.Status) error {
			if status.Ingress.CA == nil {
				return exit.Errorf(exit.Failed, "there is no local CA yet: an edge creates it for the first route with tls=local")
			}
			return pem.Encode(a.Output, &pem.Block{Type: "CERTIFICATE", Bytes: status.Ingress.CA})
		}),
	})

	return command
}

func ingressRenewCommand(a *client.App) *cobra.Command {
	var ca bool
	command := &cobra.Command{
		Use:   "renew",
		Short: "Replace certificates and their keys now",
		Long: `Replaces every ACME certificate and its key, for instance after a host was stolen. Ordinary renewal is automatic.
The old certificates are served until the new ones arrive, and are not revoked. Mind your CA's rate limits.`,
		Example: "  colloid network ingress renew\n  colloid network ingress renew --ca",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "certificates", Result: "renewing"},
		}.Annotations(),
		RunE: withIngress(a, func(s *client.Session, _ *api.Status) error {
			request := []byte{0}
			if ca {
				request[0] = 1
			}
			if err := s.Call(api.CodeRenew, request, nil); err != nil {
				return err
			}

			a.Talk("renewal requested; follow it with `colloid network ingress`")
			return nil
		}),
	}

	command.Flags().BoolVar(&ca, "ca", false, "replace the local CA instead; clients must then trust the new one")
	return command
}

// withIngress returns a command body that gets a status whose Ingress is not nil.
func withIngress(a *client.App, run func(*client.Session, *api.Status) error) func(*cobra.Command, []string) error {
	return func(*cobra.Command, []string) error {
		return a.With(func(s *client.Session) error {
			status, err := s.Status()
			if err != nil {
				return err
			}
			status.Ingress = cmp.Or(status.Ingress, &api.Ingress{Edges: []api.Edge{}, Routes: []api.Route{}})
			return run(s, status)
		})
	}
}

func printIngress(w io.Writer, status *api.Status) error {
	host := func(id string) string {
		for _, cell := range status.Cells {
			if cell.ID == id {
				return cmp.Or(cell.Hostname, id)
			}
		}
		return id
	}

	var notes []string
	if len(status.Ingress.Edges) == 0 {
		notes = append(notes, "No host is an edge. Run `colloid cluster policy add edged 'listen http :80' 'listen https :443'`.")
	}

	t := output.NewTable(w, "EDGE", "STATE", "HTTP", "HTTPS")
	for _, edge := range status.Ingress.Edges {
		state := "up"
		if !edge.Up {
			state = "down"
		} else if edge.Stopping {
			state = "stopping"
		}

		t.Row(host(edge.Cell), state, output.OrDash(strings.Join(edge.HTTP, ",")), output.OrDash(strings.Join(edge.HTTPS, ",")))
		if edge.Problem != "" {
			notes = append(notes, host(edge.Cell)+": "+edge.Problem)
		}
	}

	if err := t.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(w)
	t = output.NewTable(w, "ROUTE", "WORKLOAD", "TLS", "EDGE", "EXPIRES", "ENDPOINTS")
	for _, route := range slices.Concat(status.Ingress.Routes, status.Ingress.Proxies) {
		target := fmt.Sprint(route.Workload, ":", route.Port)
		if route.Kind == api.RouteProxy {
			route.TLS = "-"
		}

		if len(route.Edges) == 0 {
			t.Row(route.Name(), target, route.TLS, "-", "-", "-")
		}

		for _, edge := range status.Ingress.Edges {
			report, ok := route.Edges[edge.Cell]
			if !ok {
				continue
			}

			t.Row(route.Name(), target, route.TLS, host(edge.Cell), expiryOf(route, report), endpointSummary(route, report, host))
			note := route.Host + " on " + host(edge.Cell) + ": " + report.Error
			if report.Error != "" && !slices.Contains(notes, note) {
				notes = append(notes, note)
			}
		}
	}

	err := t.Flush()
	for _, note := range notes {
		fmt.Fprintln(w, "\n"+output.Printable(note))
	}

	return err
}

func expiryOf(route api.Route, report api.RouteReport) string {
	switch {
	case route.TLS == "none" || route.Kind == api.RouteProxy:
		return "-"
	case report.Expires.IsZero():
		return "no certificate"
	case time.Now().After(report.Expires):
		return "expired"
	}

	return report.Expires.Local().Format("2006-01-02 15:04")
}

// endpointSummary counts the endpoints by state, and names the cells of ejected ones.
func endpointSummary(route api.Route, report api.RouteReport, host func(string) string) string {
	cells := map[string][]string{}
	for _, e := range route.Endpoints {
		cells[report.States[e.ID]] = append(cells[report.States[e.ID]], host(e.Cell))
	}

	text := fmt.Sprint(len(cells[api.EndpointRouting]), " routing")
	others := []string{
		api.EndpointPending, api.EndpointFinishing, api.EndpointDraining, api.EndpointWithdrawn, api.EndpointUnknown, api.EndpointEjected,
	}
	for _, state := range others {
		if n := len(cells[state]); n > 0 {
			text += fmt.Sprint(", ", n, " ", state)
		}
	}

	if ejected := cells[api.EndpointEjected]; ejected != nil {
		text += " (on " + strings.Join(slices.Compact(ejected), ", ") + ")"
	}
	if report.Held > 0 {
		text += "; " + output.Counted(report.Held, "request") + " waiting"
	}

	return text
}
