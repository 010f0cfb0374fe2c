# Like PortSIP: no unit, a restart policy, and a named volume that is bound to a directory. The image
# is empty, and borrows the host's programs.
version: "3"
services:
  db:
    image: localhost/phone
    container_name: db
    command: mariadbd --user=mysql --socket=/tmp/db --pid-file=/tmp/db.pid --bind-address=0.0.0.0
    ports: ["3306:3306"]
    restart: always
    volumes: ["/usr:/usr:ro", "/etc/mysql:/etc/mysql:ro", "rows:/var/lib/mysql"]
  sip:
    image: localhost/phone
    container_name: sip
    command: asterisk -f
    depends_on: [db]
    network_mode: host
    restart: unless-stopped
    volumes: ["/usr:/usr:ro", "/etc/asterisk:/etc/asterisk", "state:/var/lib/asterisk"]
volumes:
  rows:
  state:
    driver_opts: { type: none, o: bind, device: /var/lib/phone }
