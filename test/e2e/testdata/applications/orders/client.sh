setup() { :; }
visit() { web "$site/" | grep Orders; }
write() { web "$site/" -d "name=order-$1."; }

# The list has only the orders that the worker has shipped.
verify() {
	for last; do :; done
	for attempt in $(seq 60); do
		web "$site/" >orders && grep -qF "order-$last." orders && break
		sleep 1
	done
	for n; do grep -qF "order-$n." orders || lost "$n" || return; done
	distinct orders
}
