# Route 53 as moto serves it. Needs moto and its Python in $MOTO.
start_dns; start_ca; start_front
"$MOTO/bin/python" -m moto.server -H 127.0.0.1 -p 9004 2> moto.log &
"$MOTO/bin/python" "$SUPPORT/route53.py" "$KEY" 2> front53.log &
API=http://127.0.0.1:9003
TOP_KEYS="acme.route53.main = {file = 'credentials', url = '$API'}" start_cluster
within 120 curl -fs http://127.0.0.1:9004/moto-api/
# Usage: aws PYTHON. Runs code with the client `dns`.
aws() {
    AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=none AWS_SECRET_ACCESS_KEY=none "$MOTO/bin/python" -c "
import boto3
dns = boto3.client('route53', endpoint_url='http://127.0.0.1:9004', region_name='us-east-1')
$1"
}
id=AKID secret=aws/secret+
zone=$(aws "
def zone(name, private=False):
    more = {'VPC': {'VPCRegion': 'us-east-1', 'VPCId': 'vpc-1'}, 'HostedZoneConfig': {'PrivateZone': True}} if private else {}
    return dns.create_hosted_zone(Name=name, CallerReference=name, **more)['HostedZone']['Id']
zone('shop.example.test', True), zone('hidden.test', True), zone('twice.test'), zone('twice.test'), zone('ample.test')
public = zone('example.test')
values = {'Name': '_acme-challenge.shop.example.test', 'Type': 'TXT', 'TTL': 300, 'ResourceRecords': [{'Value': '\"foreign\"'}]}
dns.change_resource_record_sets(HostedZoneId=public, ChangeBatch={'Changes': [{'Action': 'CREATE', 'ResourceRecordSet': values}]})
print(public)")
# Without the check of name servers, only the wait for the change lets the validation succeed.
dns="resolvers: [127.0.0.1], propagationTimeout: 0s"

issuer stored "$CA" "dns: {route53: {accessKeyId: $id, secretAccessKey: wrong, url: '$API'}, $dns}"
certificate shop stored "shop.example.test, '*.shop.example.test'"
within 30 prints SignatureDoesNotMatch state shop message
issuer stored "$CA" "dns: {route53: {accessKeyId: $id, secretAccessKey: '$secret', url: '$API'}, $dns}"
within 60 is_served a.shop.example.test

issuer named "$CA" "dns: {route53: {credentials: main}, $dns}"
certificate named named named.example.test
within 30 prints 'cannot read `acme.route53.main.file`' state named message
printf '[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n' "$id" "$secret" > credentials
within 60 is_served named.example.test
certificate hidden named hidden.test
certificate twice named twice.test
within 60 prints 'only private zones contain' state hidden message
within 60 prints 'several public zones' state twice message

values() { aws "print([v['Value'] for it in dns.list_resource_record_sets(HostedZoneId='$zone')['ResourceRecordSets'] if it['Type'] == 'TXT' for v in it['ResourceRecords']])"; }
within 30 prints "['\"foreign\"']" values
