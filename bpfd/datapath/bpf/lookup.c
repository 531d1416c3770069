// Socket lookup for processes that listen on a VIP. The structures are mirrored in ../lookup.go.

#include <linux/bpf.h>
#include <linux/in.h>

#include <bpf/bpf_helpers.h>

#define AF_INET 2

// Whole words keep Linux 6.1 from rejecting partial writes to the stack.
struct destination {
	__u64 address[2]; // IPv4 is mapped
	__u64 port;
};

struct request {
	struct destination destination;
	__u64 ipv6;
	struct bpf_sock_tuple to_destination, to_vip;
};

// The kernel removes a socket when it is closed.
struct {
	__uint(type, BPF_MAP_TYPE_SOCKHASH);
	__uint(max_entries, 512);
	__type(key, struct destination);
	__type(value, __u64);
} listeners SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct request);
} request SEC(".maps");

static __always_inline int adopt(struct __sk_buff *skb, struct request *r, __u32 size)
{
	struct bpf_sock *socket = bpf_sk_lookup_tcp(skb, &r->to_destination, size, BPF_F_CURRENT_NETNS, 0);
	if (socket) {
		bpf_sk_release(socket);
		return 0;
	}
	socket = bpf_sk_lookup_tcp(skb, &r->to_vip, size, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return 0;
	long error = bpf_map_update_elem(&listeners, &r->destination, socket, BPF_ANY);
	bpf_sk_release(socket);
	return error ? -error : -1;
}

// find_listener stores the socket that listens on the VIP, if none serves the destination. bpfd runs it directly,
// because taking the descriptor from the process would need CAP_SYS_PTRACE. It returns -1 if it stored one, 0 if there
// was nothing to do, and otherwise an errno.
SEC("tc")
int find_listener(struct __sk_buff *skb)
{
	__u64 zero = 0;
	struct request *r = bpf_map_lookup_elem(&request, &zero);
	if (!r)
		return 0;
	return adopt(skb, r, r->ipv6 ? sizeof(r->to_vip.ipv6) : sizeof(r->to_vip.ipv4));
}

// steer never drops: without a stored socket, the kernel's own lookup continues.
SEC("sk_lookup")
int steer(struct bpf_sk_lookup *context)
{
	volatile struct bpf_sk_lookup *c = context;
	if (c->protocol != IPPROTO_TCP)
		return SK_PASS;
	__u64 mapped = (__u64)c->local_ip4 << 32 | 0xffff0000;
	__u64 high = (__u64)c->local_ip6[1] << 32 | c->local_ip6[0], low = (__u64)c->local_ip6[3] << 32 | c->local_ip6[2];
	struct destination key = {{high, c->family == AF_INET ? mapped : low}, c->local_port};
	struct bpf_sock *socket = bpf_map_lookup_elem(&listeners, &key);
	if (socket) {
		bpf_sk_assign(context, socket, 0);
		bpf_sk_release(socket);
	}
	return SK_PASS;
}
