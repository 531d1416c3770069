database="$site/?pgsql=db&username=postgres&db=postgres&ns=public"

signIn() {
	web "$site/" >page || return # starts the session
	web "$site/" -d 'auth[driver]=pgsql&auth[server]=db&auth[username]=postgres&auth[password]=secret&auth[db]=postgres' >page &&
		token=$(grep -o 'token. value=.[0-9:]*' page | head -n 1 | tr -cd 0-9:)
}

write() {
	echo "INSERT INTO notes VALUES ('uploaded$1');" >dump.sql
	signIn &&
		web "$database&sql=" -F "token=$token" --form-string "query=INSERT INTO notes VALUES ('typed$1')" | grep -o 'executed OK' &&
		web "$database&import=" -F "token=$token" -F 'sql_file[]=@dump.sql' | grep -o 'executed OK'
}

verify() {
	signIn && web "$database&select=notes" >page && grep -q "typed$1" page && grep -q "uploaded$1" page
}
