// TC programs that carry a VIP's packets unchanged between the gateway and the backend's cell.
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

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define SLOTS 4096
#define EXTENSION_HEADERS_MAX 4
#define PASS TC_ACT_UNSPEC // on to other filters and the network stack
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

struct service {
	__u32 device;       // index of the VXLAN interface
	__u32 local;        // this cell's tunnel address
	__u32 gateway;      // tunnel address for replies, or 0 to send them directly
	__u32 cells[SLOTS]; // by flow hash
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
MAP(backends, HASH, BPF_F_NO_PREALLOC, 65536, struct backend, __u32); // tunnel address, or 0 for the local stack
MAP(packets, PERCPU_HASH, 0, 512, struct endpoint, __u64);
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

	struct iphdr ip;
	struct {
		__u8 next, length;
		__be16 fragment;
		__u32 id;
	} header; // IPv6 extension
	__be16 ports[2];
	__u8 next, byte, mac[ETH_ALEN];
	struct bpf_tunnel_key key;
} __attribute__((aligned(8)));

MAP(scratch, PERCPU_ARRAY, 0, 1, __u32, struct packet);

static __always_inline struct packet *begin(void)
{
	__u64 zero = 0;
	struct packet *p = bpf_map_lookup_elem(&scratch, &zero);
	if (p)
		__builtin_memset(p, 0, sizeof(*p));
	return p;
}

#define LOAD(offset, to) (bpf_skb_load_bytes(skb, offset, &(to), sizeof(to)) == 0)

static __always_inline int parse_ipv4(struct __sk_buff *skb, struct packet *p)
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

static __always_inline int parse_ipv6(struct __sk_buff *skb, struct packet *p)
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

static __always_inline int parse_ip(struct __sk_buff *skb, struct packet *p)
{
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return parse_ipv4(skb, p);
	return skb->protocol == bpf_htons(ETH_P_IPV6) && parse_ipv6(skb, p);
}

// parse finds the TCP or UDP flow of a packet, a fragment or an ICMP error. Tagged frames belong to a VLAN interface.
static __always_inline int parse(struct __sk_buff *skb, struct packet *p, struct flow *flow)
{
	struct flow *f = &p->datagram.flow;
	p->offset = ETH_HLEN;
	if (skb->vlan_present || !parse_ip(skb, p))
		return 0;
	if (f->to.protocol == IPPROTO_ICMP || f->to.protocol == IPPROTO_ICMPV6) {
		if (p->later_fragment || !LOAD(p->offset, p->byte))
			return 0;
		p->error = f->to.protocol == IPPROTO_ICMP ? p->byte == 3 || p->byte == 11 || p->byte == 12 : p->byte < 128;
		p->offset += 8;
		if (!p->error || !parse_ip(skb, p))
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
	return hash % SLOTS;
}

static __always_inline int encapsulate(struct __sk_buff *skb, struct packet *p, const struct service *service,
				       __u32 remote)
{
	p->mac[0] = 0x02, p->mac[1] = 0xc2, p->mac[5] = 1; // of every cell's VXLAN interface
	p->key.tunnel_id = 1, p->key.tunnel_ttl = 64, p->key.remote_ipv4 = remote, p->key.local_ipv4 = service->local;
	if (bpf_skb_store_bytes(skb, 0, p->mac, sizeof(p->mac), 0) ||
	    bpf_skb_set_tunnel_key(skb, &p->key, sizeof(p->key), 0))
		return TC_ACT_SHOT;
	return bpf_redirect(service->device, 0);
}

// recall returns the tunnel address of a flow's cell, unless the flow is unknown or the cell has no backend left.
static __always_inline __u32 *recall(void *table, const struct flow *flow, struct backend *backend)
{
	__u32 *cell = bpf_map_lookup_elem(table, flow);
	if (!cell)
		return NULL;
	backend->cell = *cell;
	return bpf_map_lookup_elem(&backends, backend);
}

SEC("tc")
int from_client(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p || skb->pkt_type != PACKET_HOST || !parse(skb, p, &p->flow))
		return PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.to);
	if (!service)
		return PASS;
	p->backend.service = p->flow.to;
	__u32 *remote = p->syn ? NULL : recall(&flows, &p->flow, &p->backend);
	if (!remote) {
		if (p->syn || !(remote = recall(&handshakes, &p->flow, &p->backend))) {
			p->backend.cell = service->cells[slot(&p->flow.from)];
			remote = bpf_map_lookup_elem(&backends, &p->backend);
		}
		if (!remote)
			return PASS;
		if (p->syn) {
			bpf_map_update_elem(&handshakes, &p->flow, &p->backend.cell, BPF_ANY);
			bpf_map_delete_elem(&flows, &p->flow);
		} else {
			bpf_map_update_elem(&flows, &p->flow, &p->backend.cell, BPF_ANY);
		}
	}
	if (!*remote)
		return PASS;
	__u64 *count = bpf_map_lookup_elem(&packets, &p->flow.to);
	if (count)
		++*count;
	return encapsulate(skb, p, service, *remote);
}

SEC("tc")
int to_client(struct __sk_buff *skb)
{
	struct packet *p = begin();
	if (!p || !parse(skb, p, &p->flow) || p->error)
		return PASS;
	struct service *service = bpf_map_lookup_elem(&services, &p->flow.from);
	// A reply takes the tunnel only once, even while two cells each believe that the other is the gateway.
	if (!service || !service->gateway || skb->ingress_ifindex == service->device)
		return PASS;
	return encapsulate(skb, p, service, service->gateway);
}
