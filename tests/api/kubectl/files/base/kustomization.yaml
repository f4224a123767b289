resources: [app.yaml]
namePrefix: shop-
configMapGenerator: [{name: settings, literals: [A=1, 'B="<two>"']}]
secretGenerator: [{name: login, literals: [user=me]}]
