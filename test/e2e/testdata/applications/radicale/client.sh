calendar=$site/anna/calendar
dav() { web -u anna:secret "$@"; }

setup() { dav -X MKCALENDAR "$calendar/"; }
visit() { dav "$calendar/" | grep -q VCALENDAR; }

write() {
	printf '%s\r\n' BEGIN:VCALENDAR VERSION:2.0 PRODID:test BEGIN:VEVENT "UID:event-$1." DTSTAMP:20260101T120000Z \
		DTSTART:20260101T120000Z END:VEVENT END:VCALENDAR >event.ics
	dav -T event.ics "$calendar/$1.ics"
}

verify() {
	dav "$calendar/" >events || return
	for n; do grep -qF "event-$n." events || lost "$n" || return; done
}
