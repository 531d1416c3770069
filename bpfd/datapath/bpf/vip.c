// TC and XDP programs that carry a VIP's packets unchanged between the gateway and the backend's cell.
// The structures are mirrored in ../datapath.go. Run "go generate" there after a change.
//
// Packets are read only through helpers, so that loading needs no CAP_PERFMON.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define SLOTS 4093      // Maglev needs a prime
#define SLOT_MASK 0xfff // bounds the index for the verifier
#define SEARCH_HOPS_MAX 32
#define VXLAN_PORT 12424
#define EXTENSION_HEADERS_MAX 4
#define PASS TC_ACT_UNSPEC // on to other filters and the network stack
#define SHORT_KEY __builtin_offsetof(struct bpf_tunnel_key, local_ipv6) // a tunnel key without the source address
#define TCP_SYN 0x02
#define TCP_ACK 0x10

struct endpoint {
	__be32 address[4]; // IPv4 is mapped
	__be16 port;
	__u16 protocol;
};

struct flow {
	struct endpoint from, to;
};

// A cell is identified by its subnet. A tunnel address is all zeros if there is none.
struct service {
	__u32 device;               // index of the VXLAN interface
	__u32 cell;                 // this one
	__be32 local[4];            // this cell's tunnel address
	__be32 gateway[4];          // carries the replies
	__be32 next[4];             // in the ring of cells with backends
	__u32 cells[SLOT_MASK + 1]; // by flow hash
};

struct remote {
	__be32 tunnel[4]; // none for the local stack
	__u32 interface;  // of the route to the tunnel address, or 0 if XDP cannot send there
	__u32 mtu;
	__u16 next_hop_mac[3], own_mac[3];
};

struct count {
	__u64 packets, bytes, xdp_packets;
};

struct backend {
	struct endpoint service;
	__u32 cell;
};

struct datagram {
	struct flow flow; // without ports
	__u32 id;
};

#define MAP(name, kind, flags, size, key_type, value_type) \
	struct {                                           \
		__uint(type, BPF_MAP_TYPE_##kind);         \
		__uint(map_flags, flags);                  \
		__uint(max_entries, size);                 \
		__type(key, key_type);                     \
		__type(value, value_type);                 \
	} name SEC(".maps")

// Without preallocation, an update replaces a whole value atomically.
MAP(services, HASH, BPF_F_NO_PREALLOC, 512, struct endpoint, struct service);
MAP(backends, HASH, BPF_F_NO_PREALLOC, 65536, struct backend, struct remote);
MAP(counts, PERCPU_HASH, BPF_F_NO_PREALLOC, 65536, struct backend, struct count);
// Handshakes have their own table, so that a SYN flood evicts no established flow.
MAP(handshakes, LRU_HASH, 0, 16384, struct flow, __u32);
MAP(flows, LRU_HASH, 0, 65536, struct flow, __u32);
MAP(fragments, LRU_HASH, 0, 4096, struct datagram, __be16[2]);

// All working state lives in a map: without CAP_PERFMON, Linux 6.1 rejects partial writes to a used stack slot.
struct packet {
	struct datagram datagram;
	__u32 offset; // of the next header
	__u8 more_fragments, later_fragment, syn, error;
	struct flow flow;
	struct backend backend;

	struct {
		__u16 to[3], from[3];
		__be16 type;
	} ethernet;
	struct iphdr ip;
	struct {
		__u8 next, length;
		__be16 fragment;
		__u32 id;
	} header; // IPv6 extension
	__be16 ports[2];
	__u8 next, byte, mac[ETH_ALEN];
	struct bpf_tunnel_key key;
	struct ipv6hdr ipv6;
	struct {
		struct udphdr udp;
		__be32 flags, id;
	} vxlan;
} __attribute__((aligned(8)));

MAP(scratch, PERCPU_ARRAY, 0, 1, __u32, struct packet);

static __always_inline struct packet *begin(void)
{
	__u64 zero = 0;
	struct packet *p = bpf_map_lookup_elem(&scratch, &zero);
	if (p)
		__builtin_memset(p, 0, __builtin_offsetof(struct packet, flow)); // the rest is overwritten or stays 0
	return p;
}

#define LOAD(offset, to)                                               \
	((xdp ? bpf_xdp_load_bytes(context, offset, &(to), sizeof(to)) \
	      : bpf_skb_load_bytes(context, offset, &(to), sizeof(to))) == 0)

static __always_inline int parse_ipv4(void *context, int xdp, struct packet *p)
{
	if (!LOAD(p->offset, p->ip) || p->ip.ihl < 5)
		return 0;
	p->datagram.flow.from = (struct endpoint){{0, 0, bpf_htonl(0xffff), p->ip.saddr}, 0, p->ip.protocol};
	p->datagram.flow.to = (struct endpoint){{0, 0, bpf_htonl(0xffff), p->ip.daddr}, 0, p->ip.protocol};
	p->datagram.id = p->ip.id;
	p->more_fragments = !!(p->ip.frag_off & bpf_htons(0x2000));
	p->later_fragment = !!(p->ip.frag_off & bpf_htons(0x1fff));
	p->offset += p->ip.ihl * 4;
	return 1;
}

static __always_inline int parse_ipv6(void *context, int xdp, struct packet *p)
{
	struct flow *f = &p->datagram.flow;
	if (!LOAD(p->offset + 6, p->next) || !LOAD(p->offset + 8, f->from.address) || !LOAD(p->offset + 24, f->to.address))
		return 0;
	p->offset += sizeof(struct ipv6hdr);
#pragma unroll
	for (int i = 0; i < EXTENSION_HEADERS_MAX; i++) {
		if (p->next != IPPROTO_HOPOPTS && p->next != IPPROTO_ROUTING && p->next != IPPROTO_DSTOPTS &&
		    p->next != IPPROTO_FRAGMENT)
			break;
		if (!LOAD(p->offset, p->header))
			return 0;
		if (p->next == IPPROTO_FRAGMENT) {
			p->datagram.id = p->header.id;
			p->more_fragments = !!(p->header.fragment & bpf_htons(1));
			p->later_fragment = !!(p->header.fragment & bpf_htons(0xfff8));
			p->offset += 8;
			p->next = p->header.next;
			break;
		}
		p->offset += 8 + 8 * p->header.length;
		p->next = p->header.next;
	}
	f->from.protocol = f->to.protocol = p->next;
	return 1;
}

static __always_inline int parse_ip(void *context, int xdp, struct packet *p)
{
	if (p->ethernet.type == bpf_htons(ETH_P_IP))
		return parse_ipv4(context, xdp, p);
	return p->ethernet.type == bpf_htons(ETH_P_IPV6) && parse_ipv6(context, xdp, p);
}

// parse finds the TCP or UDP flow of a packet, a fragment or an ICMP error. Tagged frames belong to a VLAN interface.
static __always_inline int parse(void *context, int xdp, struct packet *p)
{
	struct flow *f = &p->datagram.flow, *flow = &p->flow;
	p->offset = ETH_HLEN;
	if (!xdp) {
		struct __sk_buff *skb = context;
		p->ethernet.type = skb->vlan_present ? 0 : skb->protocol;
	}
	if ((xdp && !LOAD(0, p->ethernet)) || !parse_ip(context, xdp, p))
		return 0;
	if (f->to.protocol == IPPROTO_ICMP || f->to.protocol == IPPROTO_ICMPV6) {
		if (p->later_fragment || !LOAD(p->offset, p->byte))
			return 0;
		p->error = f->to.protocol == IPPROTO_ICMP ? p->byte == 3 || p->byte == 11 || p->byte == 12 : p->byte < 128;
		p->offset += 8;
		if (!p->error || !parse_ip(context, xdp, p))
			return 0;
	}
	if (f->to.protocol != IPPROTO_TCP && f->to.protocol != IPPROTO_UDP)
		return 0;
	if (p->later_fragment) {
		__be16 *known = bpf_map_lookup_elem(&fragments, &p->datagram);
		if (!known)
			return 0;
		p->ports[0] = known[0], p->ports[1] = known[1];
	} else {
		if (!LOAD(p->offset, p->ports))
			return 0;
		if (p->more_fragments)
			bpf_map_update_elem(&fragments, &p->datagram, p->ports, BPF_ANY);
		if (f->to.protocol == IPPROTO_TCP && !p->error) {
			if (!LOAD(p->offset + 13, p->byte))
				return 0;
			p->syn = (p->byte & (TCP_SYN | TCP_ACK)) == TCP_SYN;
		}
	}
	f->from.port = p->ports[0], f->to.port = p->ports[1];
	*flow = *f;
	if (p->error) // it quotes a packet of the opposite direction
		flow->from = f->to, flow->to = f->from;
	return 1;
}

// slot must give the same result on every gateway and in every version.
static __always_inline __u32 slot(const struct endpoint *client)
{
	__u64 hash = client->port;
#pragma unroll
	for (int i = 0; i < 4; i++) {
		hash = (hash ^ client->address[i]) * 0x9e3779b97f4a7c15;
		hash ^= hash >> 32;
	}
	hash %= SLOTS;
	barrier_var(hash);
	return hash & SLOT_MASK;
}

static __always_inline int is_set(const __be32 *address)
{
	return address[0] | address[2];
}

static __always_inline int is_ipv6(const __be32 *address)
{
	return address[0] != 0;
}

static __always_inline void set_tunnel_mac(struct packet *p)
{
	p->mac[0] = 0x02, p->mac[1] = 0xc2, p->mac[5] = 1; // of every cell's VXLAN interface
}

static __always_inline int encapsulate(struct __sk_buff *skb, struct packet *p, const struct service *service,
				       const __be32 *remote, __u32 id)
{
	__u64 flags = 0;
	set_tunnel_mac(p);
	p->key = (struct bpf_tunnel_key){.tunnel_id = id, .tunnel_ttl = 64};
	if (is_ipv6(remote)) {
		flags = BPF_F_TUNINFO_IPV6;
		__builtin_memcpy(p->key.remote_ipv6, remote, 16);
		__builtin_memcpy(p->key.local_ipv6, service->local, 16);
	} else {
		p->key.remote_ipv4 = bpf_ntohl(remote[3]), p->key.local_ipv4 = bpf_ntohl(service->local[3]);
	}
	if (bpf_skb_store_bytes(skb, 0, p->mac, sizeof(p->mac), 0))
		return TC_ACT_SHOT;
	// Before Linux 5.19, the routes choose the source address. See CheckSource in ../datapath.go.
	if (bpf_skb_set_tunnel_key(skb, &p->key, sizeof(p->key), flags) && bpf_skb_set_tunnel_key(skb, &p->key, SHORT_KEY, flags))
		return TC_ACT_SHOT;
	return bpf_redirect(service->device, 0);
}

// recall returns a flow's cell, unless the flow is unknown or the cell has no backend left.
static __always_inline struct remote *recall(void *table, struct packet *p)
{
	__u32 *cell = bpf_map_lookup_elem(table, &p->flow);
	if (!cell)
		return NULL;
	p->backend.cell = *cell;
	return bpf_map_lookup_elem(&backends, &p->backend);
}

static __always_inline void remember(struct packet *p, const __u32 *cell)
{
	if (p->syn) {
		bpf_map_update_elem(&handshakes, &p->flow, cell, BPF_ANY);
		bpf_map_delete_elem(&flows, &p->flow);
	} else {
		bpf_map_update_elem(&flows, &p->flow, cell, BPF_ANY);
	}
}

// choose returns the cell for a client's packet, and sets p->backend.
static __always_inline struct remote *choose(struct packet *p, const struct service *service)
{
	p->backend.service = p->flow.to;
	struct remote *remote = p->syn ? NULL : recall(&flows, p);
	if (remote)
		return remote;
	if (p->syn || !(remote = recall(&handshakes, p))) {
		p->backend.cell = service->cells[slot(&p->flow.from)];
		remote = bpf_map_lookup_elem(&backends, &p->backend);
	}
	if (remote && p->backend.cell != service->cell) // deliver records the local flows
		remember(p, &p->backend.cell);
	return remote;
}

static __always_inline int is_local(void *table, struct packet *p, const struct service *service)
{
	__u32 *cell = bpf_map_lookup_elem(table, &p->flow);
	return cell && *cell == service->cell;
}

// deliver passes a packet to the local stack, unless it belongs to a TCP connection that this cell does not know. A new
// gateway can only guess the cell of an existing connection, so such a packet travels around the ring until a cell
// knows it or it is back at the first. The VXLAN ID holds the number of hops and, in its low 16 bits, the first cell.
static __always_inline int deliver(struct __sk_buff *skb, struct packet *p, const struct service *service, __u32 id)
{
	if (!p->syn && is_local(&flows, p, service))
		return PASS;
	__u32 self = service->cell >> 8 & 0xffff, hops = id >> 16, first = hops ? id & 0xffff : self;
	if (p->syn || p->flow.to.protocol != IPPROTO_TCP || is_local(&handshakes, p, service) ||
	    (hops ? first == self : !is_set(service->next))) {
		remember(p, &service->cell);
		return PASS;
	}
	if (hops >= SEARCH_HOPS_MAX || !is_set(service->next))
		return TC_ACT_SHOT; // the cells disagree about the ring, and TCP will retransmit
	return encapsulate(skb, p, service, service->next, (hops + 1) << 16 | first);
}

static __always_inline void count(struct packet *p, __u32 frame_size, int xdp)
{
	struct count *c = bpf_map_lookup_elem(&counts, &p->backend);
	if (c)
		c->packets++, c->bytes += frame_size - ETH_HLEN, c->xdp_packets += xdp;
}

SEC("tc")
int from_client(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p || skb->pkt_type != PACKET_HOST || !parse(skb, 0, p))
		return PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.to);
	if (!service)
		return PASS;
	struct remote *remote = choose(p, service);
	if (!remote)
		return PASS;
	int verdict = PASS;
	if (is_set(remote->tunnel))
		verdict = encapsulate(skb, p, service, remote->tunnel, 0);
	else if (p->backend.cell == service->cell)
		verdict = deliver(skb, p, service, 0);
	if (verdict == TC_ACT_REDIRECT) // nftables counts the others
		count(p, skb->len, 0);
	return verdict;
}

SEC("tc")
int from_tunnel(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p || !parse(skb, 0, p))
		return PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.to);
	if (!service)
		return PASS;
	// A failure zeroes the key.
	bpf_skb_get_tunnel_key(skb, &p->key, SHORT_KEY, is_ipv6(service->local) ? BPF_F_TUNINFO_IPV6 : 0);
	return deliver(skb, p, service, p->key.tunnel_id);
}

SEC("tc")
int to_client(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p || !parse(skb, 0, p) || p->error)
		return PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.from);
	// A reply takes the tunnel only once, even while two cells each believe that the other is the gateway.
	if (!service || !is_set(service->gateway) || skb->ingress_ifindex == service->device)
		return PASS;
	return encapsulate(skb, p, service, service->gateway, 0);
}

// sets_source is never attached. It returns 1 if a tunnel key can have a source address.
SEC("tc")
int sets_source(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p)
		return 0;
	p->key = (struct bpf_tunnel_key){};
	return bpf_skb_set_tunnel_key(skb, &p->key, sizeof(p->key), 0) == 0;
}

#define STORE(offset, from) (bpf_xdp_store_bytes(context, offset, &(from), sizeof(from)) == 0)

// store_ip writes the outer IP header for a UDP datagram of the given size.
static __always_inline int store_ip(struct xdp_md *context, struct packet *p, const __be32 *from, const __be32 *to,
				    __u16 size)
{
	if (is_ipv6(to)) {
		p->ethernet.type = bpf_htons(ETH_P_IPV6);
		p->ipv6 = (struct ipv6hdr){
			.version = 6, .payload_len = bpf_htons(size), .nexthdr = IPPROTO_UDP, .hop_limit = 64,
		};
		__builtin_memcpy(&p->ipv6.saddr, from, 16);
		__builtin_memcpy(&p->ipv6.daddr, to, 16);
		return STORE(ETH_HLEN, p->ipv6);
	}
	p->ethernet.type = bpf_htons(ETH_P_IP);
	p->ip = (struct iphdr){
		.version = 4, .ihl = 5, .tot_len = bpf_htons(sizeof(p->ip) + size), .id = bpf_get_prandom_u32(),
		.ttl = 64, .protocol = IPPROTO_UDP,
	};
	p->ip.saddr = from[3], p->ip.daddr = to[3];
	__u32 sum = bpf_csum_diff(NULL, 0, (__be32 *)&p->ip, sizeof(p->ip), 0);
	sum = (sum & 0xffff) + (sum >> 16);
	p->ip.check = ~(sum + (sum >> 16));
	return STORE(ETH_HLEN, p->ip);
}

// xdp_from_client handles the packets that leave, unfragmented, through the interface on which they arrived. All others
// continue to from_client, which makes the same choice.
SEC("xdp")
int xdp_from_client(struct xdp_md *context)
{
	struct packet *p = begin();
	if (!p || !parse(context, 1, p))
		return XDP_PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.to);
	if (!service)
		return XDP_PASS;
	struct remote *remote = choose(p, service);
	if (!remote || remote->interface != context->ingress_ifindex)
		return XDP_PASS;
#pragma unroll
	for (int i = 0; i < 3; i++) {
		if (p->ethernet.to[i] != remote->own_mac[i])
			return XDP_PASS;
		p->ethernet.to[i] = remote->next_hop_mac[i], p->ethernet.from[i] = remote->own_mac[i];
	}
	int size = bpf_xdp_get_buff_len(context);
	int inner = ETH_HLEN + (is_ipv6(remote->tunnel) ? sizeof(p->ipv6) : sizeof(p->ip)) + sizeof(p->vxlan);
	if (inner + size - ETH_HLEN > remote->mtu || bpf_xdp_adjust_head(context, -inner))
		return XDP_PASS;
	// The source port spreads flows over the receiver's queues. RFC 6935 allows the zero checksum also for IPv6.
	p->vxlan.udp.source = bpf_htons(0xc000 | slot(&p->flow.from)), p->vxlan.udp.dest = bpf_htons(VXLAN_PORT);
	p->vxlan.udp.len = bpf_htons(sizeof(p->vxlan) + size), p->vxlan.flags = bpf_htonl(1 << 27);
	set_tunnel_mac(p);
	if (!store_ip(context, p, service->local, remote->tunnel, sizeof(p->vxlan) + size) || !STORE(0, p->ethernet) ||
	    !STORE(inner - sizeof(p->vxlan), p->vxlan) || !STORE(inner, p->mac))
		return XDP_ABORTED;
	count(p, size, 1);
	return XDP_TX;
}
