# Verdaccio, Django with gunicorn, WsgiDAV, and a single-page application in Chromium.
start_gateway
cat > verdaccio.yaml <<END
storage: $PWD/packages
listen: 127.0.0.1:4873
packages: {'**': {access: \$all, publish: \$all}}
END
HOME=$PWD "$PACKAGES/node_modules/.bin/verdaccio" -c verdaccio.yaml > verdaccio.log 2>&1 &
python3 -m django startproject shop .
echo "DEBUG, ALLOWED_HOSTS, STATIC_ROOT = False, ['*'], 'release/django/static'" >> shop/settings.py
python3 manage.py collectstatic -v 0
HOME=$PWD python3 -m gunicorn --bind "unix:$PWD/app.sock" --backlog 1 shop.wsgi 2> gunicorn.log &
mkdir dav
python3 -m wsgidav.server.server_cli --no-config --host 127.0.0.1 --port 9003 --root dav --auth anonymous > dav.log 2>&1 &

within 60 test -S app.sock
put Service django "{endpoints: ['unix:$PWD/app.sock'], connectTimeout: 10s, healthCheck: {active: {type: HTTP, path: /admin/login/, interval: 1s, timeout: 1s}}}"
put Service static '{files: {root: www, path: django, fallback: django}}'
put Route django '{hostnames: [django], rules: [{backendRefs: [static]}]}'
within 60 prints 'Django administration' get /admin/login/ -H 'Host: django'
is 'text/css; charset=utf-8' header Content-Type /static/admin/css/base.css -H 'Host: django'
# These requests fill the socket's backlog.
is 200 sort -u < <(curl -sZ --parallel-immediate -o /dev/null -w '%{http_code}\n' -H 'Host: django' "$GATEWAY/admin/login/?[1-20]" 2> /dev/null)
within 20 prints '"healthy":true' curl -s "http://$RAFTGATE_SERVER/v1/services/django/endpoints"

put Service dav '{endpoints: ["127.0.0.1:9003"]}'
put Route dav '{rules: [{matches: [{path: /dav}], backendRefs: [dav], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}, restorePrefix: true}}]}]}'
within 60 curl -fs -X PUT -d text "$GATEWAY/dav/a.txt"
is 201 status /dav/a.txt -X COPY -H "Destination: $GATEWAY/dav/b%20c.txt"
is 201 status /dav/a.txt -X MOVE -H 'Destination: /dav/d.txt'
is $'b c.txt\nd.txt' ls dav

raftgate route set npm --to 127.0.0.1:4873 --wait
within 60 curl -fs "$GATEWAY/-/ping"
mkdir library user
echo '{"name": "@shop/cart", "version": "1.0.0"}' > library/package.json
npm() { env -i PATH="$PATH" HOME="$PWD" npm --userconfig /dev/null --registry "$GATEWAY" --//127.0.1.1:8081/:_authToken=none --no-audit --no-update-notifier "$@"; }
npm publish ./library
npm install --prefix user @shop/cart
test -e user/node_modules/@shop/cart/package.json

mkdir release/app
NODE_PATH=$PACKAGES/node_modules "$PACKAGES/node_modules/.bin/esbuild" --bundle --format=esm --outfile=release/app/app.js "$SUPPORT/application.mjs"
gzip -k release/app/app.js
echo '<!doctype html><script type="module" src="/app.js"></script>' > release/app/index.html
put Service app '{files: {root: www, path: app, fallback: /index.html}}'
put Route npm '{rules: [{backendRefs: [app]}]}'
HOME=$PWD node "$SUPPORT/reload.mjs" "$GATEWAY"
