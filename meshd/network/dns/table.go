package dns

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/workload"
)

// Service holds the records of one workload.
type Service struct {
	Name       string
	Project    string // or ""
	Networks   []string
	Aliases    []workload.Alias
	Addresses  []netip.Addr
	Targets    []Target
	Replicas   map[string][]netip.Addr // stateful replicas by index, whether ready or not
	Containers map[string][]netip.Addr // names of single instances
	Clients    []Client                // its containers on this host

	// Synonyms are like Aliases in all networks, but yield to any workload or alias of the same name.
	Synonyms []string
}

// Client is a container that can send queries.
type Client struct {
	Addresses []netip.Addr
	// IsOnlyReplica makes the names of its own service resolve to Addresses, so that a server can bind to them.
	IsOnlyReplica bool
	// IsInternal keeps its queries from being forwarded, because they could carry data out of the cluster.
	IsInternal bool
}

// knownClient is a client with its service, which is nil for an unknown one.
type knownClient struct {
	Client
	service *Service
}

// Table is an immutable set of names, as one client sees it.
type Table struct {
	services map[string]map[string][]*Service // by name, then by network
	clients  map[netip.Addr]knownClient       // nil if all clients share one network
	client   knownClient
	networks []string     // the client's networks; nil if the client is unknown
	edge     []netip.Addr // of EdgeName
}

// NewServiceTable returns the table of a cell in the cluster network. Select a client with For. edge has the addresses
// of EdgeName.
func NewServiceTable(services []*Service, edge ...netip.Addr) *Table {
	t := &Table{services: map[string]map[string][]*Service{}, clients: map[netip.Addr]knownClient{}, edge: edge}
	for _, s := range services {
		// The workload's own name is an alias in all of its networks, as is any alias without a network.
		for _, alias := range append([]workload.Alias{{Name: s.Name}}, s.Aliases...) {
			if t.services[alias.Name] == nil {
				t.services[alias.Name] = map[string][]*Service{}
			}

			for _, network := range s.Networks {
				list := t.services[alias.Name][network]
				if (alias.Network == "" || alias.Network == network) && !slices.Contains(list, s) {
					t.services[alias.Name][network] = append(list, s)
				}
			}
		}

		for _, client := range s.Clients {
			for _, address := range client.Addresses {
				t.clients[address] = knownClient{client, s}
			}
		}
	}

	for _, s := range services {
		t.addContainers(s)
	}

	return t
}

// addContainers adds the names of a service's instances, except where a workload has the same name.
func (t *Table) addContainers(s *Service) {
	for _, name := range s.Synonyms {
		t.addIfFree(name, s.Networks, s)
	}
	for name, addresses := range s.Containers {
		t.addIfFree(name, s.Networks, &Service{Name: name, Project: s.Project, Addresses: addresses})
	}
}

// addIfFree gives a service a name in those of some networks that do not have that name.
func (t *Table) addIfFree(name string, networks []string, s *Service) {
	if t.services[name] == nil {
		t.services[name] = map[string][]*Service{}
	}

	for _, network := range networks {
		if t.services[name][network] == nil {
			t.services[name][network] = []*Service{s}
		}
	}
}

// NewTable returns the table of a cell without the cluster network, where a name stands for a workload's instances.
func NewTable(workloads map[string][]Target) *Table {
	shared := []string{workload.DefaultNetwork}
	var services []*Service
	for name, targets := range workloads {
		s := &Service{Name: name, Networks: shared, Targets: targets}
		for _, target := range preferred(targets) {
			s.Addresses = append(s.Addresses, target.Addresses...)
		}
		if len(targets) > 0 {
			services = append(services, s)
		}
	}

	return &Table{services: NewServiceTable(services).services, networks: shared}
}

// For returns the table as the container with this address sees it.
func (t *Table) For(client netip.Addr) *Table {
	if t.clients == nil { // without the cluster network, all clients see the same names
		return t
	}
	view := &Table{services: t.services, clients: t.clients, client: t.clients[client], edge: t.edge}
	if view.client.service != nil {
		view.networks = view.client.service.Networks
	}
	return view
}

// lookup searches the client's networks in order. Several workloads may share an alias.
func (t *Table) lookup(name string) []*Service {
	// No alias may take this name, or its workload would get the visitors of a tunnel.
	if name == EdgeName {
		return []*Service{{Name: name, Addresses: t.edge}}
	}

	// A name that the client's project uses means only that project, even in a network that the client has not joined.
	// Otherwise an application could write to the database of its own copy.
	isOwnName := false
	for _, list := range t.services[name] {
		isOwnName = isOwnName || slices.ContainsFunc(list, t.isOwn)
	}

	for _, network := range t.networks {
		list := t.preferOwn(t.services[name][network])
		if list != nil && t.isOwn(list[0]) == isOwnName {
			return list
		}
	}

	// Docker also resolves NAME.PROJECT_NETWORK. The underscore keeps that apart from public names.
	stem, suffix, _ := strings.Cut(name, ".")
	network := strings.ReplaceAll(suffix, "_", "-")
	if network != suffix && slices.Contains(t.networks, network) {
		return t.preferOwn(t.services[stem][network])
	}

	return nil
}

// isOwn reports whether a service belongs to the client's project.
func (t *Table) isOwn(s *Service) bool {
	return s.Project != "" && t.client.service != nil && s.Project == t.client.service.Project
}

// preferOwn returns those of the services that belong to the client's project, or all if none does.
func (t *Table) preferOwn(list []*Service) []*Service {
	if len(list) == 1 || !slices.ContainsFunc(list, t.isOwn) {
		return list
	}
	return slices.DeleteFunc(slices.Clone(list), func(s *Service) bool { return !t.isOwn(s) })
}

// answers returns the records of a name without its zone. found is false if the name does not exist.
func (t *Table) answers(name string, q dnsmessage.Question, turn uint32) (answers, extra []dnsmessage.Resource,
	found bool) {
	if list := t.lookup(name); list != nil {
		var all []netip.Addr
		for _, s := range list {
			if s == t.client.service && t.client.IsOnlyReplica {
				// The client asks for its own name, and a server must be able to bind to the answer.
				all = append(all, t.client.Addresses...)
			} else {
				all = append(all, s.Addresses...)
			}
		}

		// SRV records come only from the first workload with a shared alias.
		if q.Type == dnsmessage.TypeSRV {
			answers, extra = services(list[0].Targets, q.Name, list[0].Name, nil)
		}

		return append(answers, addresses(all, q, turn)...), extra, true
	}

	return t.subdomainAnswers(name, q)
}

// subdomainAnswers is like answers for a name below a workload's: a replica, an SRV target or a port.
func (t *Table) subdomainAnswers(name string, q dnsmessage.Question) (answers, extra []dnsmessage.Resource, found bool) {
	labels := strings.Split(name, ".")
	list := t.lookup(labels[len(labels)-1])
	if list == nil || len(labels) > 3 {
		return nil, nil, name == "" // the zone itself exists but has no records
	}

	s := list[0] // of the workloads that share an alias, only the first has subdomains
	if len(labels) == 2 {
		// INDEX.NAME for a replica, or the LABEL.NAME of an SRV target.
		own := s.Replicas[labels[0]]
		if i := slices.IndexFunc(s.Targets, func(t Target) bool { return t.Label == labels[0] }); i >= 0 {
			own = s.Targets[i].Addresses
		}
		return addresses(own, q, 0), nil, own != nil
	}

	// _PORT._PROTOCOL.NAME exists if it has SRV records, whichever type the query asks for.
	if port, ok := parseService(labels[0], labels[1]); ok {
		answers, extra = services(s.Targets, q.Name, s.Name, &port)
	}
	if q.Type != dnsmessage.TypeSRV {
		return nil, nil, len(answers) > 0
	}

	return answers, extra, len(answers) > 0
}

// addresses returns the records of the requested family, rotated by turn.
func addresses(all []netip.Addr, q dnsmessage.Question, turn uint32) (list []dnsmessage.Resource) {
	all = slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return typeOf(a) != q.Type })
	for i := range min(len(all), AnswersMax) {
		a := all[(i+int(turn))%len(all)]
		list = append(list, dnsmessage.Resource{Header: header(q.Name, q.Type), Body: bodyOf(a)})
	}
	return list
}
